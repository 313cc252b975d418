"""Reads CPU time and memory of the processes of a run from the kernel, while the run goes on."""

import os
from dataclasses import dataclass
from time import process_time

from coordinator.results.log.events import Died, Event, Finished, Started
from protocol.errors import RunError
from protocol.experiment.experiment import Experiment
from protocol.host.system import cpu_s, process_memory_bytes
from protocol.wire.messages.from_device import Report


@dataclass(frozen=True)
class Reading:
    """CPU seconds since the processes began, read when all devices had reported `round`."""

    round: int
    devices_cpu_s: float
    coordinator_cpu_s: float


@dataclass(frozen=True)
class Usage:
    """CPU seconds of one round: of all devices together, and of the coordinator."""

    devices_cpu_s: float
    coordinator_cpu_s: float


class Probe:
    """Measures the processes of one run, as the view of that run in the thread that serves it.

    CPU time is read whenever all pending reports have been processed. Memory is read once, when the last
    round is reported: from then on nothing is timed any more.
    """

    shows_scores = False

    def __init__(self, experiment: Experiment, *, sees_devices: bool = True, num_rounds: int = 0) -> None:
        """num_rounds: the rounds to watch, if they are not those of the experiment."""
        self.sees_devices = sees_devices
        """Whether the devices are processes of this host."""
        self.readings: list[Reading] = []
        self.devices_pss_bytes = 0
        self.coordinator_pss_bytes = 0
        self._last_round = (num_rounds or experiment.rounds) - 1
        self._newest = [-1] * experiment.devices
        self._local_steps = experiment.training.nominal_local_steps
        self._num_whole = [0] * experiment.devices
        """Rounds of each script without its closing rounds: an unfinished one, and those without steps."""
        self._pids: set[int] = set()
        self.early_end: Died | Finished | None = None
        """The first event by which a device has ended before the last round."""
        self.first_round = 0
        """The latest round with which a device has begun, as a script does that loads a checkpoint."""

    @property
    def is_complete(self) -> bool:
        """Whether all devices have reported the last round."""
        return min(self._newest) >= self._last_round

    @property
    def has_all_rounds(self) -> bool:
        """Whether all scripts have reported the last round, and either finished its steps or gone on."""
        return all(
            max(newest, num_whole) > self._last_round
            for newest, num_whole in zip(self._newest, self._num_whole, strict=True)
        )

    @property
    def is_over(self) -> bool:
        """Whether no more rounds of scripts can be measured."""
        return self.has_all_rounds or self.early_end is not None or self.first_round > 0

    def show(self, event: Event) -> None:
        """Process an event of the run."""
        if isinstance(event, Started):
            self._pids = set(event.pids if self.sees_devices else ())
            self._read()
        if isinstance(event, Finished):
            event = Finished(device=event.device, rounds=self._num_whole[event.device])
        if isinstance(event, Died | Finished) and event.rounds <= self._last_round:
            self.early_end = self.early_end or event
        if isinstance(event, Report):
            if self._newest[event.device] < 0:
                self.first_round = max(self.first_round, event.round)
            self._newest[event.device] = event.round
            if event.local_steps:
                is_whole = event.local_steps >= self._local_steps
                self._num_whole[event.device] = event.round + 1 if is_whole else event.round
            if self.is_complete and not self.coordinator_pss_bytes:
                self._read()
                self.devices_pss_bytes = sum(pss_bytes(pid) for pid in self._pids)
                self.coordinator_pss_bytes = pss_bytes(os.getpid())

    def tick(self) -> None:
        """Read CPU time if all devices have finished another round."""
        if self.readings and self.readings[-1].round < min(self._newest):
            self._read()

    def usage(self, warmup_rounds: int) -> Usage:
        """Return the CPU seconds of a round after the warm-up, or with it if too few readings follow it.

        Raises RunError if the run did not reach its end.
        """
        if not self.coordinator_pss_bytes:
            raise RunError("not all devices reported their last round")
        last = self.readings[-1]
        settled = [reading for reading in self.readings if reading.round >= warmup_rounds - 1]
        # Reports arrive in batches, so the first reading may be late: half of the rounds must follow it.
        half = (last.round + warmup_rounds) / 2
        first = settled[0] if settled[0].round <= half else self.readings[0]
        rounds = last.round - first.round
        return Usage(
            (last.devices_cpu_s - first.devices_cpu_s) / rounds,
            (last.coordinator_cpu_s - first.coordinator_cpu_s) / rounds,
        )

    def _read(self) -> None:
        try:
            devices_cpu_s = sum(cpu_s(pid) for pid in self._pids)
        except OSError:
            return  # a device has died, which the run reports itself
        self.readings.append(Reading(min(self._newest), devices_cpu_s, process_time()))


def pss_bytes(pid: int) -> int:
    """Return the proportional set size of a process: a page shared by n processes counts 1/n in each."""
    try:
        return process_memory_bytes(pid)
    except OSError as error:
        raise RunError(f"memory of process {pid}: cannot be read ({error.strerror})") from error
