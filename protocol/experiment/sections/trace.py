"""The section of an experiment about measured networks; see docs/topology.md."""

from collections import Counter
from collections.abc import Iterator
from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import Section

Name = Annotated[str, Field(coerce_numbers_to_str=True)]

TRACE_KINDS = {
    "trace.links": ("graph.kind", "trace"),
    "trace.contacts": ("graph.kind", "contacts"),
    "trace.positions": ("mobility.kind", "trace"),
}
"""Key with the file of a trace -> the setting with which it is read."""


class Trace(Section):
    """A measured network that the run replays; see `hearsay docs topology`."""

    links: Annotated[str, When("graph.kind = trace")] = ""
    """Link trace in the k7 format, with delivery ratios over time. It implies `graph.kind = "trace"` and
    `radio.snr = "trace"`."""
    contacts: Annotated[str, When("graph.kind = contacts")] = ""
    """Contact trace with lines `t i j`, intervals, or events of the ONE simulator. Devices that meet during a
    round are neighbours in it. It implies `graph.kind = "contacts"` and `radio.snr = "given"`."""
    positions: Annotated[str, When("mobility.kind = trace")] = ""
    """Mobility trace: a table of time, device, x and y in seconds and metres, movements of BonnMotion or
    ns-2, or SUMO floating-car data. It implies `mobility.kind = "trace"`."""
    presence: Annotated[Literal["auto", "recorded", "always"], When("mobility.kind = trace")] = "auto"
    """When a device has links. `recorded`: from its first row to its last. `always`: it is static before and
    after them. `auto`: `recorded` for vehicle traces, such as those of SUMO."""
    date_format: str = ""
    """Format of times: a pattern such as `%d/%m/%Y %H:%M`, `excel` for serial dates, or `seconds`. If empty,
    it is detected."""
    round_s: Annotated[float, Field(ge=1e-3, le=1e9)] = 60.0
    """Seconds of the trace that a round covers, independent of the simulated clock."""
    start_s: Annotated[float, Field(ge=0, le=1e11)] = 0.0
    """Seconds from the start of the trace to the first round."""
    devices: tuple[Name, ...] = ()
    """Names in the trace of devices 0, 1 and so on; other names are ignored. If empty, all are used in
    ascending order."""
    channels: Annotated[tuple[Name, ...], When("graph.kind = trace")] = ()
    """Channels over which packets hop uniformly. If empty, all are used."""
    missing_rows: Annotated[Literal["auto", "lost", "unchanged"], When("graph.kind = trace")] = "auto"
    """Meaning of a missing row while other devices receive the sender. `lost`: nothing arrived. `unchanged`:
    the link keeps its ratio. `auto`: `lost`, unless some row has a ratio of 0; a note reports the choice."""
    min_delivery: Annotated[float, Field(ge=0, lt=1), When("graph.kind = trace")] = 0.0
    """Two devices are neighbours if their mean delivery ratio over the whole trace exceeds this in both
    directions."""

    def _conflicts(self) -> Iterator[str]:
        for key, names in (("devices", self.devices), ("channels", self.channels)):
            if twice := [name for name, count in Counter(names).items() if count > 1]:
                yield f"trace.{key}: lists {twice[0]!r} twice; list each once"
