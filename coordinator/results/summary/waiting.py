"""The local steps and the waiting of each device in wall-clock time: fields and table of the summary."""

from rich.table import Table
from rich.text import Text

from coordinator.results.models import Strict
from coordinator.results.summary.table_parts import add_columns_, left_table, or_dash

MAX_ROWS = 24


class DeviceTime(Strict):
    """The sums over the rounds of one device."""

    device: int
    rounds: int
    local_steps: int
    wall_s: float
    """Duration of its rounds, without the evaluations of the built-in trainer."""
    train_wall_s: float
    """Part of `wall_s` for local steps; of a script, this is all the time between two exchanges."""
    wait_wall_s: float | None
    """Part of `wall_s` in which it waited for other devices or for links; None if devices take turns."""

    @property
    def wait_share(self) -> float | None:
        """The share of its rounds' time in which the device waited."""
        return self.wait_wall_s / self.wall_s if self.wait_wall_s is not None and self.wall_s > 0 else None


class Waiting(Strict):
    """Who waited for whom, and what would help."""

    devices: tuple[DeviceTime, ...]
    """The devices that have completed a round."""
    slow_devices: tuple[int, ...] = ()
    """The sites that have kept others waiting for long."""
    suggested_local_wall_s: float | None = None
    """A value of `training.local_wall_s` that would end most of this waiting, if the experiment allows it."""
    findings: tuple[str, ...] = ()
    """What sites have waited for, each with its remedy; empty if no cause stands out."""
    notes: tuple[str, ...] = ()
    """What follows from a limit on the time of local steps."""


class Stragglers(Strict):
    """The devices for which others wait."""

    devices: tuple[int, ...] = ()
    """All stragglers, in simulated or in wall-clock time."""
    simulated: tuple[int, ...] = ()
    """Those of them that are slow in simulated time."""
    findings: tuple[str, ...] = ()
    """One line for each cause."""


def waiting_parts(waiting: Waiting) -> list[Table | Text]:
    """Return the table of the devices, or of the slowest ones, and the lines below it."""
    devices = list(waiting.devices)
    table = left_table(title="local steps and waiting, in wall-clock time", min_width=60)
    if len(devices) > MAX_ROWS:
        table.caption = f"the {MAX_ROWS} slowest of {len(devices):,} devices"
        devices = sorted(devices, key=lambda one: -one.train_wall_s / max(one.local_steps, 1))[:MAX_ROWS]
    columns = {
        "device": [str(one.device) for one in devices],
        "steps": [f"{one.local_steps:,}" for one in devices],
        "steps per round": [f"{one.local_steps / one.rounds:,.1f}" for one in devices],
        "training (s)": [f"{one.train_wall_s:,.2f}" for one in devices],
        "waiting (s)": [or_dash(one.wait_wall_s, ",.2f") for one in devices],
        "waiting": [or_dash(one.wait_share, ".0%") for one in devices],
    }
    add_columns_(table, columns)
    return [table, *map(Text, (*waiting.findings, *waiting.notes))]
