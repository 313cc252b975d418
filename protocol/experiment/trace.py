"""The section of an experiment about measured networks; see docs/traces.md."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import Field

from protocol.experiment.section import Section

if TYPE_CHECKING:  # an Experiment checks itself with this module when it is built
    from protocol.experiment.experiment import Experiment

Name = Annotated[str, Field(coerce_numbers_to_str=True)]

TRACE_KINDS = {
    "trace.links": ("graph.kind", "trace"),
    "trace.contacts": ("graph.kind", "contacts"),
    "trace.positions": ("mobility.kind", "trace"),
}
"""Key with the file of a trace -> the setting with which it is read."""


class Trace(Section):
    """A measured network, and which of its seconds each round covers."""

    links: str = ""
    """File in the format k7, with the delivery ratios of links over time. It gives the graph and its
    losses."""
    contacts: str = ""
    """File with lines `t i j`, with intervals, or with events of the ONE simulator. Devices that meet in a
    round are its neighbours."""
    positions: str = ""
    """File with the columns time, device, x and y, in seconds and metres; or the movements of BonnMotion, or
    the floating-car data of SUMO. Devices move along them."""
    presence: Literal["auto", "recorded", "always"] = "auto"
    """With `positions`: when a device has links. `recorded`: from its first row to its last. `always`: it
    stands still before and after them. `auto`: `recorded` for traces of vehicles, such as those of SUMO."""
    date_format: str = ""
    """Notation of times: a format such as "%d/%m/%Y %H:%M", `excel` for serial dates, or `seconds`. Empty: it
    follows from the cells."""
    round_s: Annotated[float, Field(ge=1e-3, le=1e9)] = 60.0
    """Seconds of the trace that a round covers, whatever the modelled clock says."""
    start_s: Annotated[float, Field(ge=0, le=1e11)] = 0.0
    """Seconds after the beginning of the trace at which the first round begins."""
    devices: tuple[Name, ...] = ()
    """Names in the trace of device 0, 1 and so on; others are left out. Empty: all, in ascending order."""
    channels: tuple[Name, ...] = ()
    """With `links`: channels over which packets hop, each with the same share. Empty: all of the trace."""
    missing_rows: Literal["auto", "lost", "unchanged"] = "auto"
    """With `links`: meaning of a missing row while other devices hear the sender. `lost`: nothing arrived.
    `unchanged`: the link is as before. `auto`: `lost`, unless the trace has rows with a ratio of 0."""
    min_delivery: Annotated[float, Field(ge=0, lt=1)] = 0.0
    """With `links`: devices are neighbours if the mean delivery ratio is above this in both directions."""

    def _conflicts(self) -> Iterator[str]:
        for key, names in (("devices", self.devices), ("channels", self.channels)):
            if twice := [name for name, count in Counter(names).items() if count > 1]:
                yield f"trace.{key}: lists {twice[0]!r} twice; list each once"


def trace_key(experiment: Experiment) -> str:
    """Return the key with the file of the trace that an experiment replays; empty if there is none."""
    kinds = {"graph.kind": experiment.graph.kind, "mobility.kind": experiment.mobility.kind}
    return next((key for key, (setting, kind) in TRACE_KINDS.items() if kinds[setting] == kind), "")


def trace_files(experiment: Experiment) -> dict[str, str]:
    """Return the name of each file of the section, read or not, by key."""
    return {key: getattr(experiment.trace, key.removeprefix("trace.")) for key in TRACE_KINDS}


def check_trace(experiment: Experiment) -> Iterator[str]:
    """Yield an error message for each setting that does not fit a trace."""
    key, radio, chosen = trace_key(experiment), experiment.radio, experiment.trace.devices
    if key and not trace_files(experiment)[key]:
        yield f"{' = '.join(TRACE_KINDS[key])}: needs {key}, the file of the trace"
    if key and chosen and len(chosen) != experiment.devices:
        yield f"trace.devices: lists {len(chosen)} names for {experiment.devices} devices; list one for each"
    if key not in ("", "trace.positions") and experiment.mobility.kind != "none":
        yield f"mobility.kind = {experiment.mobility.kind}: {key} already says how links change; leave it out"
    if key == "trace.positions" and experiment.graph.area_m != type(experiment.graph)().area_m:
        yield "graph.area_m has no effect with trace.positions, which places the devices; leave it out"
    if radio.kind == "ideal" or experiment.aggregation.kind == "none":
        return
    if key == "trace.links" and radio.snr != "trace":
        yield f"radio.snr = {radio.snr}: trace.links gives the losses of its links; set radio.snr = trace"
    if key == "trace.contacts" and radio.snr == "geometry":
        yield "radio.snr = geometry: needs positions, and trace.contacts has none; set radio.snr = given"
    if radio.snr == "trace" and experiment.aggregation.kind == "server":
        yield (
            "aggregation.kind = server: cannot replay trace.links, since it needs a link to every device; "
            "use tree, or set radio.snr = geometry to do without the trace"
        )
    elif key != "trace.links" and radio.snr == "trace":
        yield "radio.snr = trace: needs trace.links, and graph.kind = trace"
