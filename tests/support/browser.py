"""A real Chromium without a window, and pages that record what goes wrong in them."""

import os
import shutil
from contextlib import contextmanager
from urllib.parse import urlsplit

from tests.support.runs import RUN_WALL_S

VARIABLE = "HEARSAY_CHROMIUM"
MISSING = f"no Chromium: install it, as with `apt-get install chromium`, or set {VARIABLE} to its program"
FLAGS = ("--disable-gpu", "--disable-quic")  # Playwright itself turns off updates and other traffic


def find_chromium():
    """Return the program that the variable names, even if it is absent, or else one in PATH, or None."""
    found = map(shutil.which, ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"))
    return os.environ.get(VARIABLE) or next(filter(None, found), None)


@contextmanager
def open_chromium():
    """Yield Playwright's browser."""
    from playwright.sync_api import sync_playwright

    if not (program := find_chromium()):
        raise SystemExit(MISSING)
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=program, args=FLAGS) as browser,
    ):
        yield browser


@contextmanager
def open_page(context, url, *, loses_server=False):
    """Yield a page; afterwards, fail if it logged anything, or asked another host.

    loses_server: whether the browser may log failed requests.
    """
    page, complaints, asked = context.new_page(), [], []
    page.set_default_timeout(RUN_WALL_S * 1000)
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(error.stack))
    page.on("request", lambda request: asked.append(urlsplit(request.url)))
    try:
        page.goto(url)
        yield page
    finally:
        page.close()
        if loses_server:
            complaints = [one for one in complaints if not one.startswith("Failed to load resource")]
        assert complaints == [], complaints
    assert {one.netloc for one in asked if one.scheme not in ("data", "blob")} == {urlsplit(url).netloc}


def shown(page, selector, text=""):
    """Wait until an element has a text, or any; return all of its text."""
    return page.locator(selector).filter(has_text=text).first.text_content()


def plotted(page, chart):
    """Wait until a chart has a line; return the x and y of its lines, without the band."""
    page.locator(f"#chart-{chart} .js-line").first.wait_for(state="attached")
    lines = "chart => chart.data.filter(line => line.name).map(({x, y}) => [x, y])"
    return page.locator(f"#chart-{chart}").evaluate(lines)
