"""Fixtures of the tests in Chromium."""

import re

import pytest

from tests.support.browser import MISSING, find_chromium, open_chromium
from tests.support.pages import PATIENT_SERVER
from tests.support.runs import end_session


@pytest.fixture(scope="module")
def browser():
    """Yield a context of Chromium. It ends with the module: Playwright takes the thread's event loop."""
    if not find_chromium():
        pytest.skip(MISSING)
    with open_chromium() as chromium:
        yield chromium.new_context(viewport={"width": 1280, "height": 900}, color_scheme="light")


@pytest.fixture
def serve(commands):
    """Yield a function that starts `hearsay serve`, and returns its address and its process."""
    servers = []

    def start(folder, port=0):
        servers.append(commands.python(PATIENT_SERVER, "serve", folder, "--port", str(port)))
        found = re.search(r"http://\S+", servers[-1].stdout.readline())
        assert found, servers[-1].communicate()
        return found[0], servers[-1]

    yield start
    for server in servers:
        end_session(server)
