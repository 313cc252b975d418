"""The trace that an experiment replays, and the settings that it rules out."""

from collections.abc import Iterator

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.sections.trace import TRACE_KINDS
from protocol.experiment.unchecked import UncheckedExperiment


def trace_key(experiment: UncheckedExperiment) -> str:
    """Return the key with the file of the trace that an experiment replays; empty if there is none."""
    kinds = {"graph.kind": experiment.graph.kind, "mobility.kind": experiment.mobility.kind}
    return next((key for key, (setting, kind) in TRACE_KINDS.items() if kinds[setting] == kind), "")


def trace_files(experiment: UncheckedExperiment) -> dict[str, str]:
    """Return the name of each file of the section, read or not, by key."""
    return {key: getattr(experiment.trace, key.removeprefix("trace.")) for key in TRACE_KINDS}


def check_trace(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield an error message for each setting that does not fit a trace."""
    key, radio, chosen = trace_key(experiment), experiment.radio, experiment.trace.devices
    if key and not trace_files(experiment)[key]:
        yield f"{' = '.join(TRACE_KINDS[key])}: needs {key}, the file of the trace"
    if key and is_custom(experiment.mobility.kind):
        yield f"mobility.kind: a custom function cannot be combined with {key}; leave out one of them"
    if key and chosen and len(chosen) != experiment.devices:
        yield f"trace.devices: lists {len(chosen)} names for {experiment.devices} devices; list one for each"
    if key == "trace.positions" and experiment.graph.area_m != type(experiment.graph)().area_m:
        yield "graph.area_m has no effect with trace.positions, which places the devices; leave it out"
    if radio.kind == "ideal" or experiment.aggregation.kind == "none":
        return
    if key == "trace.links" and radio.snr != "trace":
        yield f"radio.snr = {radio.snr}: trace.links gives the losses of its links; set radio.snr = trace"
    if key != "trace.links" and radio.snr == "trace":
        yield "radio.snr = trace: needs trace.links, and graph.kind = trace"
