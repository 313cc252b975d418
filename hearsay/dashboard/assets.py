"""The files of the page: our own, and the chart library."""
# See docs/decisions/results.md#charts

from importlib.util import find_spec
from pathlib import Path

from protocol.errors import BadInput
from protocol.host.extras import install_command

STATIC = Path(__file__).with_name("static")
CHART_LIBRARY = "plotly.min.js"


def chart_library() -> Path:
    """Return plotly.js in the package plotly, which is not imported; in the images its name ends in `.gz`.

    Raises BadInput if it is not installed.
    """
    package = find_spec("plotly")
    for folder in (package.submodule_search_locations if package else None) or ():
        for name in (CHART_LIBRARY, f"{CHART_LIBRARY}.gz"):
            if (file := Path(folder, "package_data", name)).is_file():
                return file
    raise BadInput(f"the dashboard needs plotly, which is not installed; run {install_command()}")
