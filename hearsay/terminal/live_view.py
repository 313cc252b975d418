"""The live view of a run: a table of devices in a terminal or a notebook, plain lines elsewhere."""

from collections.abc import Iterator, Sequence
from time import monotonic
from typing import TYPE_CHECKING, Self

from rich.console import Console, Group
from rich.live import Live
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)
from rich.table import Table
from rich.text import Text

from coordinator.results.history.run_state import DeviceState, RunState
from coordinator.results.log.events import Ended, Event, Started
from coordinator.results.summary.data_lines import data_lines
from coordinator.results.summary.table_parts import number_text
from hearsay.terminal.console import nonblocking_console
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER
from protocol.host.output import is_blocked
from protocol.host.status import own_status
from protocol.wire.class_counts import CLASS_METRICS
from protocol.wire.messages.from_device import Report
from protocol.wording import name_devices

if TYPE_CHECKING:
    from IPython.display import DisplayHandle

REFRESH_WALL_S = 0.25
PLAIN_WALL_S = 2.0
"""Interval between progress lines if the output is not a terminal."""
MAX_ROWS = 32
MAX_LOGGED = 4
"""Metrics of scripts in a progress line."""


def processor_lines(processors: Sequence[str]) -> Iterator[str]:
    """Yield a line for each processor, with the devices that compute on it; absent ones have none."""
    for processor in filter(None, dict.fromkeys(processors)):
        devices = [device for device, own in enumerate(processors) if own == processor]
        who = "all devices" if len(devices) == len(processors) else name_devices(devices)
        yield f"computing on {'the CPU' if processor == 'cpu' else processor}: {who}"


class LiveView:
    """Shows the progress of a run while its devices learn."""

    shows_scores = True

    def __init__(self, console: Console, experiment: Experiment, title: str) -> None:
        self._console = console = nonblocking_console(console)
        self._experiment = experiment
        self._title = title
        self._attackers = attackers(experiment)
        self._state = RunState(experiment.devices, self._attackers)
        self._num_frames = self._num_missing = 0
        """Frames that devices expected of their neighbours, and those that did not come."""
        self._drawn_s = monotonic()
        self._line_before = ""
        self._pause_s = REFRESH_WALL_S if console.is_terminal else PLAIN_WALL_S
        self._phase: str | None = None
        """None until the rounds begin."""
        self._progress = Progress(
            TextColumn("{task.description}", markup=False),
            BarColumn(),
            TextColumn("{task.completed}") if experiment.has_script else MofNCompleteColumn(),
            TextColumn("rounds"),
            TimeElapsedColumn() if experiment.has_script else TimeRemainingColumn(),
            console=console,
        )
        self._task = self._progress.add_task(self._heading(), total=experiment.planned_rounds)
        self._live = Live(console=console, auto_refresh=False, transient=False)
        self._cell: DisplayHandle | None = None
        """Output below a notebook's cell, which is replaced by each drawing."""

    def __enter__(self) -> Self:
        """Start the display."""
        if self._console.is_terminal:
            self._live.start()
        if self._console.is_jupyter:
            from IPython.display import display  # only notebooks have it

            self._cell = display(Text(self._heading()), display_id=True)  # type: ignore[no-untyped-call]
        self._draw()
        return self

    def __exit__(self, *_: object) -> None:
        """Draw the final state and leave it on the screen."""
        self._draw()
        self._live.stop()

    def show(self, event: Event) -> None:
        """Update the view with an event of the run."""
        incident = self._state.apply(event)
        if incident and (incident.device is None or not (self._console.is_terminal or self._cell)):
            self._print(incident.text)
        match event:
            case Report():
                device = self._state.devices[event.device]
                gone = 0
                if self._experiment.has_script:  # whose loops may have ended
                    gone = sum(link.missing == "dead" for link in event.links.values())
                self._num_frames += device.neighbours - gone
                self._num_missing += device.neighbours - device.received - gone
            case Started():
                self._phase = self._title
                for line in (*processor_lines(event.processors), *data_lines(event.data_notes, ())):
                    self._print(line)
                for line in data_lines((), event.warnings):
                    self._print(f"hearsay: {line}")  # as later warnings, so that one search finds all
                for attack in self._experiment.attack:
                    self._print(
                        f"Byzantine devices {list(attack.devices)}: {attack.kind}; excluded from means"
                    )
            case Ended():
                self._phase = event.how if event.how == "stopped" else self._title

    def tick(self) -> None:
        """Draw if the last drawing is old enough."""
        if monotonic() - self._drawn_s >= self._pause_s:
            self._draw()

    def _draw(self) -> None:
        self._drawn_s = monotonic()
        completed = self._state.rounds
        if self._experiment.aggregation.num_servers and self._experiment.aggregation.participation < 1:
            completed = max(completed, self._state.devices[SERVER].round)  # idle clients may report late
        self._state.complete(completed)
        self._progress.update(self._task, completed=completed, description=self._heading())
        if self._console.is_terminal:
            self._live.update(Group(self._progress, self._table()), refresh=True)
        elif self._cell:
            table = self._table()
            table.title = self._line(completed)
            self._cell.update(table)  # type: ignore[no-untyped-call]
        elif (line := self._line(completed)) != self._line_before:
            self._print(line)
            self._line_before = line

    def _print(self, line: str) -> None:
        """Print a line, or drop it if the output is blocked: a run never waits for its reader."""
        if not is_blocked(self._console.file):
            self._console.print(line, highlight=False, soft_wrap=True, markup=False, emoji=False)

    def _heading(self) -> str:
        """Return the phase of the run; before the rounds, how many devices are ready."""
        if self._phase is not None:
            return self._phase
        return f"starting {self._experiment.devices} devices: {own_status().status.active_devices or 0} ready"

    def _line(self, completed: int) -> str:
        if self._phase is None:
            return self._heading()
        rows = self._state.devices
        # A receiver counts the losses, and its reports may be many rounds ahead of those of a worker.
        shares = [completed / row.round if row.round > completed > 0 else 1 for row in rows]
        sent = sum(row.packets_sent * share for row, share in zip(rows, shares, strict=True))
        lost = sum(row.packets_lost * share for row, share in zip(rows, shares, strict=True))
        share = f", packets lost {lost / sent:.1%}" if sent and self._counts_packets() else ""
        figures = f"{self._means()}{share}{self._missing()}"
        if self._experiment.is_evaluation:
            return f"{self._phase}: evaluation{self._missing()}"
        of = "" if self._experiment.has_script else f" of {self._experiment.rounds}"
        return f"{self._phase}: round {completed}{of}{figures}"

    def _counts_packets(self) -> bool:
        """Return whether packet loss applies: over the ideal radio, only deadlines and faults cause any."""
        return self._experiment.radio.kind != "ideal" or any(row.packets_lost for row in self._state.devices)

    def _missing(self) -> str:
        """Return the missing frames, if there are any: their packets do not count as lost."""
        return f", frames missing {self._num_missing:,} of {self._num_frames:,}" if self._num_missing else ""

    def _means(self) -> str:
        """Return the means over honest devices of the score and the task's main other metrics."""
        score, means = self._state.score.name, self._state.means()
        hidden = ("test_loss", *(CLASS_METRICS if self._experiment.classifies else ()))
        shown = [name for name in means if name == score or name not in hidden]
        shown = shown[:MAX_LOGGED] if self._experiment.has_script else shown
        of_mean = self._state.mean_model
        averaged = (
            f", {score} of the averaged model {number_text(of_mean[score], '.3f')}"
            if score in of_mean
            else ""
        )
        return "".join(f", {name} {number_text(means[name], '.3f')}" for name in shown) + averaged

    def _table(self) -> Table:
        rows, score = self._state.devices, self._state.score.name
        distance = "" if self._state.distance is None else f"consensus distance {self._state.distance:.3g}"
        caption = f"{distance}{self._means()}{self._missing()}".removeprefix(", ")
        table = Table(box=None, caption=caption, caption_justify="left")
        shown = rows[:MAX_ROWS]
        counts_packets = self._counts_packets()
        columns = [
            ("device", [str(device) for device in range(len(shown))]),
            ("round", [str(row.round) for row in shown]),
            ("loss", ["" if row.loss is None else number_text(row.loss, ".3f") for row in shown]),
            (
                score,
                [number_text(row.metrics[score], ".3f") if score in row.metrics else "" for row in shown],
            ),
            ("packets lost", [_packets_lost(row) if counts_packets else "" for row in shown]),
            ("frames received", [_frames_received(row) for row in shown]),
        ]
        columns = [(name, cells) for name, cells in columns if any(cells)]
        for name, _ in columns:
            table.add_column(name, justify="right")
        table.add_column("")
        for device, (state, reason) in enumerate(self._state.attendance.statuses(len(shown))):
            row, has_finished = rows[device], device in self._state.attendance.finished
            attack = f"Byzantine: {self._attackers[device].kind}" if device in self._attackers else ""
            absence = "" if state == "alive" else f"{state}: {reason}"
            diverged = "" if row.diverged is None else f"diverged in round {row.diverged}"
            table.add_row(
                *(cells[device] for _, cells in columns),
                Text(", ".join(filter(None, (attack, absence or diverged, "finished" * has_finished)))),
            )
        if len(rows) > MAX_ROWS:
            table.add_row("…", *("" for _ in columns[1:]), f"and {len(rows) - MAX_ROWS} more")
        return table


def _packets_lost(row: DeviceState) -> str:
    return f"{row.packets_lost} ({row.packets_lost / row.packets_sent:.1%})" if row.packets_sent else ""


def _frames_received(row: DeviceState) -> str:
    """Return the frames of the last round; nothing for a device that has never had a neighbour."""
    return f"{row.received} of {row.neighbours}" if row.neighbours or row.packets_sent else ""
