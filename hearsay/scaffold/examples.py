"""The experiment files that come with Hearsay."""

from collections.abc import Iterable
from pathlib import Path

from protocol.errors import BadInput, nearest
from protocol.host.bundled import EXAMPLES, EXPERIMENTS

DEFAULT = "quickstart"
DEFAULT_RECIPE = ("method", "graph.kind", "graph.radius_m", "radio.fading")
"""The settings of the default example that other settings can rule out."""
SITES = "sites"
SCRIPT_FILE = "train.py"
SCRIPTS = {"script": (), "grpo": (), "flower": ("adapter.py", "client_app.py")}
"""The examples for `hearsay launch`, with the files that their script imports."""
README = "README.md"
STUDIES = {"paper": ("ours.py",), "p1": ("energy.toml",), "p2": ("loss.toml",)}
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


def read_example(name: str) -> tuple[str, dict[str, bytes]]:
    """Return the text of an example, and the files beside it that it reads; raises BadInput.

    Without a name, this is the default example with the best method.
    """
    from hearsay.scaffold.new_defaults import with_best_method, with_new_defaults  # not for --help
    from protocol.experiment.base.site_files import is_per_device, of_device
    from protocol.experiment.files.toml_file import files_read, load, load_stages

    file = examples().get((name or DEFAULT).removesuffix(".toml").replace("_", "-"))
    if file is None:
        raise BadInput(f"--example {name}: no such example; {nearest(name, [*examples(), NOTEBOOK])}")
    if file.parent.name in STUDIES:
        return _read_unchanged(file, [*STUDIES[file.parent.name], README])
    if file.name == "network.toml":
        return _read_unchanged(file, [SCRIPT_FILE, *SCRIPTS[file.parent.name]])
    experiments = load_stages(file).values() or [load(file)]
    needed = [
        Path(of_device(one, device))
        for experiment in experiments
        for one in files_read(experiment).values()
        for device in range(experiment.devices if is_per_device(one) else 1)
    ]
    text = file.read_text(encoding="utf-8")
    if not name:
        text = with_best_method(text)
    text = with_new_defaults(text, experiments, DEFAULT_RECIPE if file.stem == DEFAULT else ())
    return text, {one.name: one.read_bytes() for one in needed if one.is_file()}


def _read_unchanged(file: Path, names: Iterable[str]) -> tuple[str, dict[str, bytes]]:
    """Return the text of an example without new defaults, and these files beside it."""
    return file.read_text(encoding="utf-8"), {one: file.with_name(one).read_bytes() for one in names}
