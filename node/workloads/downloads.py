"""Fetches the built-in data sets that consist of files."""

from node.workloads.images.catalogue import IMAGE_SETS
from node.workloads.images.fetch import fetch
from node.workloads.language.text import fetch_shakespeare
from protocol.experiment.sections.learning import Data
from protocol.host.notes import say


def fetch_data(data: Data) -> None:
    """Download and unpack a built-in data set, unless this host has it; raises BadInput or RunError."""
    if data.is_downloaded:
        say(fetch_shakespeare() if data.kind == "shakespeare" else fetch(IMAGE_SETS[data.kind]))
