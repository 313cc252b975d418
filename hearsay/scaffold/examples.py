"""The experiment files that come with Hearsay."""

from pathlib import Path

from protocol.host.bundled import EXAMPLES, EXPERIMENTS

DEFAULT = "quickstart"
DEFAULT_RECIPE = ("method", "graph.kind", "graph.radius_m", "radio.fading")
"""The settings of the default example that other settings can rule out."""
SITES = "sites"
SCRIPT_FILE = "train.py"
SCRIPTS = {"script": (), "grpo": (), "flower": ("adapter.py", "client_app.py")}
"""The examples for `hearsay launch`, with the files that their script imports."""
README = "README.md"
STUDIES = {"paper": ("ours.py",), "personal": ("choose.py",), "p1": ("energy.toml",), "p2": ("loss.toml",)}
"""The examples with a README of commands, and their further files."""
NOTEBOOK = "notebook"
NOTEBOOK_FILE = EXAMPLES / "study.ipynb"


def examples() -> dict[str, Path]:
    """Return the file of each example by its name."""
    files = {file.stem: file for folder in (EXPERIMENTS, EXAMPLES) for file in folder.glob("*.toml")}
    files |= {f"lab-{file.stem}": file for file in EXAMPLES.glob("lab/*.toml")}
    files |= {name: EXAMPLES / name / "network.toml" for name in SCRIPTS}
    files |= {name: EXAMPLES / name / "experiment.toml" for name in STUDIES}
    return dict(sorted(files.items()))
