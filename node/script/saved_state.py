"""Checks that the state in a script's checkpoint fits the run that loads it."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from node.host.checkpoint import State, from_plain_state
from node.script.model import ScriptModel
from node.script.optimisers import has_bias
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import server_assigns_work
from protocol.stored.version import refuse_newer


def state_settings(experiment: Experiment) -> dict[str, str]:
    """Return the settings that decide what a state consists of."""
    return {
        "devices": str(experiment.devices),
        "graph.kind": experiment.graph.kind.rpartition(":")[2],
        "codec": experiment.codec.model_dump_json(include={"bits", "share", "packet_bytes", "turns"}),
        "codec.kind": experiment.codec.kind.rpartition(":")[2],
        "radio.kind": experiment.radio.kind,
        "aggregation.kind": experiment.aggregation.kind,
        "aggregation.method": experiment.aggregation.method.rpartition(":")[2],
        "aggregation.correction": experiment.correction.rpartition(":")[2],
        "aggregation.staleness_rounds": str(experiment.aggregation.staleness_rounds),
        "aggregation.secure": "true" if experiment.aggregation.is_secure else "",  # earlier states lack it
    }


def read_state(plain: Mapping[str, Any], experiment: Experiment, model: ScriptModel, rank: int) -> State:
    """Unpack the result of `peer.state_dict()`; raises BadInput if this process cannot continue from it."""
    where = "peer.load_state_dict"
    try:
        refuse_newer(Path(where), plain["hearsay_format"])
        state = from_plain_state(plain, model.x.device)
        layout_hash = state["model"]
        settings = state["settings"]
    except (KeyError, TypeError, ValueError) as error:
        raise BadInput(
            f"{where}: this is not the state of a peer; pass the result of peer.state_dict()"
        ) from error
    if state.get("shard", rank) != rank:
        raise BadInput(
            f"{where}: rank {rank} got the shard of rank {state['shard']}; save "
            "one state for each peer.device and peer.rank"
        )
    if layout_hash != model.layout_hash and "shard" in state:
        raise BadInput(
            f"{where}: the state is a shard of another model or number of ranks; use those, "
            "or load only the model"
        )
    if layout_hash != model.layout_hash:
        raise BadInput(f"{where}: the state belongs to a model with different tensors; use that model")
    if changed := [
        key for key, value in state_settings(experiment).items() if settings.get(key, "") != value
    ]:
        raise BadInput(
            f"{where}: {changed[0]} has changed since the state was saved; undo that, or load only the "
            f"model and begin with round 0"
        )
    return state


def require_own_state(state: State, experiment: Experiment, device: int) -> None:
    """Raise BadInput if a state is that of another device, and the experiment does not allow that."""
    if state["device"] == device:
        return
    if has_bias(experiment) or experiment.radio.kind == "analog":
        reason = "correction and link state are specific to a device"
    elif server_assigns_work(experiment) or experiment.graph.sleep_share:
        reason = "devices rest in different rounds"
    else:
        return
    raise BadInput(
        f"peer.load_state_dict: device {device} got the state of device {state['device']}, but {reason}; "
        "save one state for each device, in a file or under a key of its own"
    )
