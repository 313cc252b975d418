"""The experiment files that come with Hearsay."""

from pathlib import Path

from protocol.errors import BadInput, nearest

DEFAULT = "quickstart"
_ROOT = Path(__file__).parents[3]


def examples() -> dict[str, Path]:
    """Return the file of each example by its name."""
    in_wheel = _ROOT / "experiments" / "examples"
    own = in_wheel if in_wheel.is_dir() else _ROOT / "examples"
    files = {file.stem: file for folder in (_ROOT / "experiments", own) for file in folder.glob("*.toml")}
    files |= {f"lab-{file.stem}": file for file in own.glob("lab/*.toml")}
    files.pop("repeats", None)  # the former name of retransmissions
    return dict(sorted(files.items()))


def read_example(name: str) -> tuple[str, dict[str, bytes]]:
    """Return the text of an example, and the files beside it that it reads; raises BadInput."""
    from coordinator.commands.init.grid import with_fitted_grid  # not for --help
    from protocol.experiment.toml_file import files_read, load, load_stages

    file = examples().get(name.removesuffix(".toml").replace("_", "-"))
    if file is None:
        raise BadInput(f"--example {name}: there is none; {nearest(name, examples())}")
    experiments = load_stages(file).values() or [load(file)]
    needed = [one for experiment in experiments for one in files_read(experiment).values() if one.is_file()]
    text = with_fitted_grid(file.read_text(encoding="utf-8"), experiments)
    return text, {one.name: one.read_bytes() for one in needed}
