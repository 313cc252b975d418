"""Follows a run for `hearsay status`."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from time import time

from coordinator.control.roster import Roster, RunPhase
from coordinator.results.folder.run_folder import RunFolder
from coordinator.results.history.history import History
from coordinator.results.history.means import mean_over_devices, with_pooled
from protocol.errors import BadInput, Interrupted
from protocol.host.status import STATUS, keeping_status, own_status


@contextmanager
def keeping_run_status(folder: RunFolder) -> Iterator[None]:
    """Keep the status in a run folder. It stays only after a failure, since the log shows any other end."""
    fields = {"role": "coordinator", "run_id": folder.run_id, "rounds": folder.experiment.planned_rounds}
    has_failed = False
    try:
        with keeping_status(folder.path, Interrupted, **fields) as keeper:
            yield
            keeper.update(state=folder.history.ended.how, round=folder.history.num_rounds)
    except Exception as error:
        has_ended = folder.history.has_ended and not folder.is_rewinding  # not the end before a resume
        has_failed = has_ended or not isinstance(error, BadInput | Interrupted)
        raise
    finally:
        if not has_failed:
            with suppress(OSError):
                (folder.path / STATUS).unlink()


def update_run_status(roster: Roster, run: History, now_s: float) -> None:
    """Note the state of the run and its devices; now_s: by the roster's clock."""
    is_gathering, offset_s = roster.phase is RunPhase.GATHERING, time() - now_s
    heard: dict[int, float | None] = dict.fromkeys(range(roster.experiment.devices))
    heard |= {m.device: round(offset_s + m.last_heard_s) for m in roster.members if m.ready or is_gathering}
    num_there = sum(m.ready is not None and not m.lost for m in roster.members)
    values = {name: run.last_values(name) for name in run.metrics}
    means = {name: mean_over_devices(one, run.started.num_test) for name, one in values.items() if one}
    own_status().update(
        state="waiting" if is_gathering else "training",
        detail=f"{num_there} of {len(heard)} devices {'are ready' if is_gathering else 'take part'}",
        round=run.num_rounds,
        active_devices=num_there,
        metrics=with_pooled(means, run.last_classes().values()) if means else {},
        heard_time_s=heard,
    )
