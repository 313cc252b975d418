"""Settings that need a coordinator."""

from protocol.errors import BadInput
from protocol.experiment.base.trait import Trait
from protocol.experiment.checks.traits import WITHOUT_COORDINATOR, needing
from protocol.experiment.experiment import Experiment


def require_standalone(experiment: Experiment, broken: tuple[Trait, ...] = WITHOUT_COORDINATOR) -> None:
    """Raise BadInput that names each setting with which devices cannot run without a coordinator."""
    if experiment.is_evaluation:
        raise BadInput(
            "a coordinator is needed for rounds = 0; invite the sites with one, and name the folder that "
            "hearsay report has merged in model.start_from"
        )
    if reasons := [
        f"{part.setting(experiment)}: it needs {trait.text}; {part.advice}"
        for part, trait in needing(experiment, *broken)
    ]:
        raise BadInput(f"a coordinator is needed for {'. And for '.join(reasons)}")
