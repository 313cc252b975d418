"""Reads the status and the metrics of a process, as an operator does."""

import json
from contextlib import closing
from http.client import HTTPConnection

from prometheus_client.parser import text_string_to_metric_families

from tests.support.cli import invoke


def status_of(folder):
    result = invoke("status", folder, "--json")
    assert result.stdout, (result.output, result.exception)
    status = json.loads(result.stdout)
    assert result.exit_code == (0 if status["healthy"] else 1)
    return status


def scrape(port, host="127.0.0.1"):
    """Return the samples by their name and label values."""
    with closing(HTTPConnection(host, int(port), timeout=60)) as connection:
        connection.request("GET", "/metrics")
        families = text_string_to_metric_families(connection.getresponse().read().decode())
    return {" ".join([one.name, *one.labels.values()]): one.value for f in families for one in f.samples}
