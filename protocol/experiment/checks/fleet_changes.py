"""Settings that rule out devices that join late, or data that change amid a run."""

from collections.abc import Iterator

from protocol.experiment.base.custom_component import is_own
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.unchecked import UncheckedExperiment


def check_fleet_changes(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield an error message for each such setting."""
    data, number = experiment.data, experiment.runtime.start_devices
    if number > experiment.devices:
        yield f"runtime.start_devices = {number}: must be at most the {experiment.devices} devices"
    elif experiment.has_late_devices and (obstacle := _obstacle_to_joins(experiment)):
        yield f"runtime.start_devices = {number}: {obstacle}, or leave out runtime.start_devices"
    if data.allow_new_rows and (obstacle := _obstacle_to_new_rows(experiment)):
        yield f"data.allow_new_rows = true: {obstacle}, or leave out data.allow_new_rows"
    if data.schema_from and not (data.kind == "table" and is_per_device(data.file)):
        yield "data.schema_from: needs a table on each device; write {device} in data.file, or leave it out"
    elif data.schema_from and data.classes:
        yield "data.classes: the classes come from data.schema_from; leave out one of the two"


def _obstacle_to_joins(experiment: UncheckedExperiment) -> str:
    kind, radio = experiment.transport.kind, experiment.radio
    if kind != "zmq":
        return f"with transport.kind = {kind}, all devices start together; set transport.kind = zmq"
    if experiment.aggregation.kind == "server":
        return "with aggregation.kind = server, all devices start together; set aggregation.kind = gossip"
    if radio.kind == "analog" and radio.analog.payload == "differences":
        return (
            "a late device lacks the copies that radio.analog.payload = differences needs; set it to models"
        )
    return ""


def _obstacle_to_new_rows(experiment: UncheckedExperiment) -> str:
    data = experiment.data
    if not (is_per_device(data.file) or is_own(data.kind)):
        return "needs data on each device; write {device} in data.file"
    if experiment.privacy.is_on:
        return "epsilon is computed for a fixed set of samples; leave out [privacy]"
    if experiment.aggregation.kind == "server" and experiment.training.device_weights == "samples":
        return "a server keeps its initial device weights; set training.device_weights = equal"
    return ""
