"""Settings with which a round depends on how many rounds follow."""

from pathlib import Path

from protocol.components.loader import read_parameters, short
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.checks.changing import is_endless
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.experiment import Experiment
from protocol.host.storage.run_files import PARTIAL, POINTS


def keeps_last_checkpoint(experiment: Experiment) -> bool:
    """Say whether devices save their state after the last round, for more rounds or for what follows it."""
    is_of_use = experiment.has_verdict or experiment.has_final_rounds or not prevents_extension(experiment)
    return experiment.runtime.checkpoint_every != 0 and is_of_use


def last_checkpoint_round(experiment: Experiment, run_dir: Path) -> int:
    """Return the number of rounds after which the last checkpoint of a run is due.

    If only the last round of a sweep's point is unlike that round of a longer run, the checkpoint precedes
    it. See docs/decisions/studies.md#continued-sweeps.
    """
    may_continue = run_dir.match(f"{POINTS}/*.{PARTIAL}") and experiment.runtime.checkpoint_every != 0
    if may_continue and has_special_last_round(experiment) and not changes_earlier_rounds(experiment):
        return experiment.rounds - 1
    return experiment.rounds


def has_special_last_round(experiment: Experiment) -> bool:
    """Say whether the last round returns to the best model, ends with a common one, or lacks its overlap."""
    ends_alike = experiment.has_final_average or experiment.hands_out_final_model
    return experiment.validation.is_on or ends_alike or experiment.overlap_steps > 0


def changes_earlier_rounds(experiment: Experiment) -> str:
    """Return a setting with which rounds before the last depend on the length of the run; empty if none."""
    return next((one for one in _dependent_settings(experiment) if not one.startswith("validation.")), "")


def depends_on_rounds(experiment: Experiment) -> str:
    """Return a setting with which a longer run would not begin like this one; empty if there is none."""
    return next(iter(_dependent_settings(experiment)), "")


def prevents_extension(experiment: Experiment) -> str:
    """Return a setting with which a run cannot get more rounds; empty if there is none.

    A run with a recipe can be extended despite its validation, and despite the schedule of that recipe.
    """
    accepted = {"training.schedule"}.intersection(experiment.recipe_keys)
    if experiment.recipe:
        accepted.add("validation.fraction")
    return next((one for one in _dependent_settings(experiment) if one.partition(" ")[0] not in accepted), "")


def _dependent_settings(experiment: Experiment) -> list[str]:
    training, aggregation = experiment.training, experiment.aggregation
    is_short = aggregation.is_scheduled and experiment.rounds < aggregation.epoch_rounds
    graph = experiment.graph
    tunes_step = experiment.correction == "exact_diffusion" and aggregation.correction_step == "auto"
    settings = {
        "training.loop = script": experiment.has_script,
        # The step of exact diffusion follows from the rounds of the run, if a graph has no later ones.
        f"graph.kind = {short(graph.kind)} with aggregation.correction_step = auto": tunes_step
        and not is_endless(experiment),
        f"training.schedule = {short(training.schedule)}": _schedule_has_end(experiment),
        f"validation.fraction = {experiment.validation.fraction:g}": experiment.validation.is_on,
        "training.local_steps = adaptive": training.is_adaptive,
        "training.averaging = normalised": training.averaging == "normalised" and experiment.has_step_policy,
        # The noise spreads the whole budget over the planned rounds.
        f"privacy.epsilon = {experiment.privacy.epsilon:g}": experiment.privacy.epsilon > 0,
        **{f"budget.{limit}": True for limit in experiment.budget.limited},
        # Slow devices mix frames of later rounds.
        f"aggregation.staleness_rounds = {aggregation.staleness_rounds}": aggregation.staleness_rounds > 0,
        # Schedules are priced over an epoch, or over the run if that is shorter.
        f"aggregation.epoch_rounds = {aggregation.epoch_rounds}": is_short,
        # Trees and rings are priced over the part of a trace that the run covers.
        f"aggregation.kind = {aggregation.kind} over a trace": aggregation.is_scheduled
        and bool(trace_key(experiment)),
    }
    return [setting for setting, is_so in settings.items() if is_so]


def _schedule_has_end(experiment: Experiment) -> bool:
    """Say whether the learning rate may depend on the length of the run."""
    schedule = experiment.training.schedule
    if not is_custom(schedule):
        return schedule in ("linear", "cosine")
    parameters = read_parameters(schedule, Path(experiment.folder))
    return parameters is None or not parameters.isdisjoint(("num_steps", "num_rounds"))
