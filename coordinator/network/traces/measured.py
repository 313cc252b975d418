"""What the trace of an experiment says of its devices and rounds."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import numpy as np

from coordinator.network.traces.contacts import read_contacts
from coordinator.network.traces.delivery import delivery_over_time
from coordinator.network.traces.links import read_links
from coordinator.network.traces.names import Roll
from coordinator.network.traces.positions import read_positions
from coordinator.network.traces.window import Window
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.trace import Trace, trace_files, trace_key
from protocol.host.text_file import read_text
from protocol.radio.delivery import Delivery
from protocol.radio.replay import LAST_ROUND, Replay


@dataclass(frozen=True)
class Measured:
    """A measured network; no value of a round depends on the number of rounds."""

    sha256: str
    """Of the text of the trace."""
    names: tuple[str, ...]
    """Name of each device in the trace."""
    edges: Sequence[tuple[int, int]] = ()
    """Of links and contacts: devices that can be neighbours."""
    deliveries: Mapping[tuple[int, int], Delivery] = field(default_factory=dict)
    """Sender and receiver -> what their link delivers."""
    replay: Replay | None = None


class _Asked(NamedTuple):
    """The text of a trace, and all else on which the result depends."""

    text: str
    source: str
    settings: Trace
    num_devices: int
    window: Window

    @property
    def sha256(self) -> str:
        return sha256(self.text.encode()).hexdigest()

    def numbers(self, roll: Roll) -> dict[str, int]:
        names = roll.choose(self.settings.devices, self.num_devices, self.source)
        return {name: device for device, name in enumerate(names)}


def measured_of(experiment: Experiment) -> Measured | None:
    """Read the trace of an experiment, if it has one; raises BadInput."""
    if not (key := trace_key(experiment)):
        return None
    file, settings = trace_files(experiment)[key], experiment.trace
    source, window = f"{key} = {file}", Window.of(settings, experiment.rounds)
    return _cached(
        _READERS[key], _Asked(read_text(Path(file), source), source, settings, experiment.devices, window)
    )


def replay_of(experiment: Experiment) -> Replay | None:
    """Return the contacts or positions of an experiment's trace, if it has any; raises BadInput."""
    measured = measured_of(experiment)
    return measured.replay if measured else None


@lru_cache(maxsize=1)  # a run asks several times, and a sweep for each of its points
def _cached(read: Callable[[_Asked], Measured], asked: _Asked) -> Measured:
    return read(asked)


def _links(asked: _Asked) -> Measured:
    trace = read_links(asked.text, asked.source)
    numbers, whole = asked.numbers(trace.roll), np.zeros(1, np.int64)
    if trace.length_us:  # a single measurement holds for ever
        asked.window.check(trace.length_us, asked.source)
    usable = {
        (numbers[src], numbers[dst]): steps
        for (src, dst), steps in delivery_over_time(trace, asked.settings, asked.source).items()
        if src in numbers and dst in numbers
        if steps.means(whole, trace.length_us + 1)[0] > asked.settings.min_delivery
    }
    deliveries = {way: steps.in_rounds(asked.window) for way, steps in usable.items() if way[::-1] in usable}
    return Measured(asked.sha256, tuple(numbers), sorted((a, b) for a, b in deliveries if a < b), deliveries)


def _contacts(asked: _Asked) -> Measured:
    trace, window = read_contacts(asked.text, asked.source), asked.window
    numbers = asked.numbers(trace.roll)
    window.check(trace.length_us - 1, asked.source)
    spans = defaultdict[tuple[int, int], list[tuple[int, int]]](list)
    for i, j, begin_us, end_us in trace.contacts:
        if i in numbers and j in numbers and end_us > window.start_us:
            a, b = sorted((numbers[i], numbers[j]))
            spans[a, b].append((max(window.round_at(begin_us), 0), window.round_at(end_us - 1) + 1))
    contacts = [
        (*pair, first, min(after, window.num_rounds))
        for pair in sorted(spans)
        for first, after in _joined(spans[pair])
        if first < window.num_rounds
    ]
    if not contacts:
        raise BadInput(
            f"{asked.source}: no two devices meet in the {window.num_rounds} rounds; raise trace.round_s or "
            f"rounds, or change trace.start_s"
        )
    # Pairs that meet only later have slots, too: more rounds must not change the earlier ones.
    return Measured(asked.sha256, tuple(numbers), sorted(spans), replay=Replay.of_contacts(contacts))


def _joined(spans: list[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Join ranges of rounds that touch."""
    (first, after), *later = sorted(spans)
    for next_first, next_after in later:
        if next_first > after:
            yield first, after
            first = next_first
        after = max(after, next_after)
    yield first, after


def _positions(asked: _Asked) -> Measured:
    trace, window = read_positions(asked.text, asked.source), asked.window
    numbers, tracks = asked.numbers(trace.roll), []
    if trace.length_us:  # devices that are placed once stay for ever
        window.check(trace.length_us, asked.source)
    for name in numbers:
        times_us, places_m = trace.tracks[name]
        # Between the rounds before and after each row, a device goes straight.
        before = (times_us - window.start_us) // window.round_us
        rounds = np.unique(np.concatenate(([0], before, before + 1)).clip(0, LAST_ROUND))
        rounds = rounds[: np.searchsorted(rounds, window.num_rounds - 1) + 1]
        at_us = window.start_us + rounds * window.round_us
        tracks.append(
            (rounds, np.column_stack([np.interp(at_us, times_us, axis_m) for axis_m in places_m.T]))
        )
    return Measured(asked.sha256, tuple(numbers), replay=Replay.of_tracks(tracks))


_READERS = {"trace.links": _links, "trace.contacts": _contacts, "trace.positions": _positions}
