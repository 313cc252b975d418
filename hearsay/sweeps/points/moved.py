"""Recognises the inputs of a finished point in another place, as in another installation of Hearsay."""

from pathlib import Path

from coordinator.launch.same_data import may_change
from hearsay.sweeps.points.inputs import INPUTS, MODELS
from protocol.data.stored import DATA
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, custom_components, options_of
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.toml_file import files_of_devices, with_values


def with_current_paths(stored: Experiment, wanted: Experiment, run_dir: Path) -> Experiment:
    """Return the experiment of a point with the paths to which its inputs may have moved.

    Only paths whose content has a hash in run_dir are replaced. The caller must compare these hashes.
    """
    if not (run_dir / INPUTS).exists() or (may_change(stored) and not (run_dir / DATA).exists()):
        return stored
    paths = {
        key: str(path)
        for key, path in files_of_devices(wanted).items()
        if _has_same_name(value_of(stored, key), str(path)) and (key not in MODELS or path.exists())
    }
    if _has_moved_data_options(stored, wanted):
        data = stored.data.model_copy(update={"options": wanted.data.options})
        stored = stored.model_copy(update={"data": data})
    return with_values(stored, paths | {"folder": wanted.folder})


def _has_moved_data_options(stored: Experiment, wanted: Experiment) -> bool:
    """Say whether the options of a data function differ at most in the folders of their files."""
    if by_section(custom_components(wanted)).get("data", {}).keys() != {"data.kind"}:
        return False  # the hash of the data does not cover the files of other components
    was = options_of(stored, "data")
    now = options_of(wanted, "data")
    return was.keys() == now.keys() and all(
        was[name] == now[name] or _has_same_name(was[name], now[name]) for name in now
    )


def _has_same_name(was: object, now: object) -> bool:
    """Say whether two values are absolute paths that end in the same name."""
    old = Path(str(was))
    new = Path(str(now))
    return old.is_absolute() and new.is_absolute() and old.name == new.name
