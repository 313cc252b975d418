"""What a script's device adds to its model's file and tells its neighbours, as far as its site allows."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from node.control.supervisor import Supervisor
from node.lifecycle.connecting import Session
from node.script.checks.meanings import meanings_of
from node.script.model import ScriptModel
from node.script.trainer_facts import trainer_facts
from node.site.gate import Gate
from node.workloads.pretrained.processor_files import pack_processor
from protocol.experiment.participation import learners


@dataclass(frozen=True)
class StartTerms:
    """What a device compares with its neighbours, besides its round and its weights."""

    gate: Gate
    compares_data: bool
    planned_steps: int | None = None
    read_meanings: Callable[[], dict[str, str]] = dict
    """It finds none if the devices do not average."""


def start_terms(session: Session[Supervisor], model: ScriptModel) -> StartTerms:
    """Return the terms of a device; call it within `join`."""
    place = session.place
    experiment = session.welcome.experiment
    compares_data = not (place.is_site or place.policy)
    if experiment.aggregation.kind == "none":
        return StartTerms(session.gate, compares_data)
    facts = trainer_facts()
    planned_steps = facts.planned_steps if session.welcome.device in learners(experiment) else None
    read_meanings = partial(meanings_of, model.joined, facts.processor)
    return StartTerms(session.gate, compares_data, planned_steps, read_meanings)


def store_processor_(model: ScriptModel, gate: Gate) -> None:
    """Add the trainer's tokenizer, if any, to the file of the model; call it within `join`."""
    if metadata := pack_processor(trainer_facts().processor):
        model.add_metadata(metadata)
        gate.model_has_tokenizer = True
