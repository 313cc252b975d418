"""Recognises the bundled files of another installation of Hearsay in the settings of a finished point.

A user's own paths always count as settings: their code may read further files, which have no hash.
"""

from pathlib import Path

from coordinator.launch.same_data import may_change
from protocol.data.stored import DATA
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import options_of
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.toml_file import with_values
from protocol.host import bundled

PATH_KEYS = ("folder", "data.file", "data.test_file")


def with_current_paths(stored: Experiment, wanted: Experiment, run_dir: Path) -> Experiment:
    """Return the experiment of a point with this installation's paths for bundled files.

    The caller must still compare the code and the hashes of the data.
    """
    if may_change(stored) and not (run_dir / DATA).exists():
        return stored
    was = options_of(stored, "data")
    now = options_of(wanted, "data")
    if was.keys() == now.keys() and all(_is_same(was[name], now[name]) for name in now):
        data = stored.data.model_copy(update={"options": wanted.data.options})
        stored = stored.model_copy(update={"data": data})
    paths = {key: str(value_of(wanted, key)) for key in PATH_KEYS}
    return with_values(
        stored, {key: path for key, path in paths.items() if _is_same(value_of(stored, key), path)}
    )


def _is_same(was: object, now: object) -> bool:
    """Say whether two values are equal, or name the same bundled file in another and in this installation."""
    path = Path(str(now))
    if not path.is_relative_to(bundled.EXPERIMENTS):
        return was == now
    return str(was).endswith(f"/{path.relative_to(bundled.EXPERIMENTS.parent)}")
