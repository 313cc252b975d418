"""What the trace of an experiment says of its devices and rounds."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

import numpy as np

from coordinator.network.traces.delivery import delivery_over_time
from coordinator.network.traces.links import read_links
from coordinator.network.traces.window import Window
from protocol.experiment.experiment import Experiment
from protocol.experiment.trace import Trace, trace_files, trace_key
from protocol.host.text_file import read_text
from protocol.radio.delivery import Delivery


@dataclass(frozen=True)
class Measured:
    """A measured network; no value of a round depends on the number of rounds."""

    sha256: str
    """Of the text of the trace."""
    names: tuple[str, ...]
    """Name of each device in the trace."""
    edges: Sequence[tuple[int, int]] = ()
    """Devices that can be neighbours."""
    deliveries: Mapping[tuple[int, int], Delivery] = field(default_factory=dict)
    """Sender and receiver -> what their link delivers."""


def measured_of(experiment: Experiment) -> Measured | None:
    """Read the trace of an experiment, if it has one; raises BadInput."""
    if not (key := trace_key(experiment)):
        return None
    file = trace_files(experiment)[key]
    source = f"{key} = {file}"
    return _measured(
        read_text(Path(file), source), source, experiment.trace, experiment.devices, experiment.rounds
    )


@lru_cache(maxsize=1)  # a run asks several times, and a sweep for each of its points
def _measured(text: str, source: str, settings: Trace, num_devices: int, num_rounds: int) -> Measured:
    digest, window = sha256(text.encode()).hexdigest(), Window.of(settings, num_rounds)
    trace = read_links(text, source)
    names = trace.roll.choose(settings.devices, num_devices, source)
    if trace.length_us:  # a single measurement holds for ever
        window.check(trace.length_us, source)
    numbers, whole = {name: device for device, name in enumerate(names)}, np.zeros(1, np.int64)
    usable = {
        (numbers[src], numbers[dst]): steps
        for (src, dst), steps in delivery_over_time(trace, settings, source).items()
        if src in numbers and dst in numbers
        if steps.means(whole, trace.length_us + 1)[0] > settings.min_delivery
    }
    deliveries = {link: steps.in_rounds(window) for link, steps in usable.items() if link[::-1] in usable}
    return Measured(digest, names, sorted((a, b) for a, b in deliveries if a < b), deliveries)
