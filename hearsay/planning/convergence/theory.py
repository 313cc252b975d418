"""The theory part of a plan: agreement always, bounds if the constants of the task are known."""

from coordinator.results.models import Frozen, FrozenWithInf
from hearsay.planning.convergence.bounds import plan_agreement, plan_bounds
from hearsay.planning.convergence.digital_or_analog import DigitalOrAnalog, plan_digital_or_analog
from hearsay.planning.convergence.findings import Agreement, PlannedBounds
from hearsay.planning.convergence.setting import Setting
from protocol.components.loader import short
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.theory import Theory
from protocol.radio.packet_errors import PacketErrorTable


class KnownConstants(Frozen):
    """The constants in the bounds, and where they come from."""

    source: str
    smoothness: float | None
    gradient_variance: float | None
    heterogeneity: float | None
    initial_gap: float | None
    target: float | None
    missing: tuple[str, ...]
    """Keys of [theory] that are not set."""


class PlannedTheory(FrozenWithInf):
    """Results of the convergence theory for a run."""

    constants: KnownConstants
    agreement: Agreement | None
    """None with a codec that has a memory, or another method than `mixing`."""
    bounds: PlannedBounds | None
    """None if constants are missing, or the bounds do not cover this kind of training."""
    digital_or_analog: DigitalOrAnalog | None
    unknown: str
    """Why a result is missing; empty if none is."""


KEYS = ("smoothness", "gradient_variance", "heterogeneity", "initial_gap")
HOW = "set them in [theory], or measure them with --calibrate K or --from RUN_DIR"


def plan_theory(setting: Setting, tables: tuple[PacketErrorTable, ...], *, source: str) -> PlannedTheory:
    """Return the results of the convergence theory, as far as constants are known."""
    theory, training = setting.experiment.theory, setting.experiment.training
    constants = theory.constants
    unknown = ""
    if training.optimiser != "sgd":
        constants, unknown = None, f"training.optimiser = {training.optimiser}: the bounds only cover sgd"
    elif variant := _variant_of_sgd(setting.experiment):
        constants, unknown = None, f"{variant}: the bounds only cover plain local steps and mixing"
    elif training.local_epochs:
        constants = None
        unknown = f"training.local_epochs = {training.local_epochs}: the bounds only cover local_steps"
    elif training.lists_steps:
        constants, unknown = None, "training.local_steps: the bounds only cover one number for all devices"
    elif training.local_steps == 0:
        constants, unknown = None, "training.local_steps = 0: no device trains"
    elif setting.experiment.radio.kind == "analog" and setting.experiment.radio.analog.payload != "models":
        constants, unknown = (
            None,
            (
                "radio.analog.payload = differences: noise stays in the receivers' copies until they are "
                "refreshed; B3 only covers noise that is added once"
            ),
        )
    elif constants is None:
        unknown = f"needs {_list(_missing(theory))}: {HOW}"
    elif theory.target is None:
        unknown = "needs theory.target, the squared gradient norm to reach, for rounds and bits"
    both = setting.plan.event.aggregation == "gossip" and constants is not None
    is_plain = setting.experiment.has_plain_messages
    agreement = plan_agreement(setting.experiment, setting.network, setting.epochs) if is_plain else None
    return PlannedTheory(
        constants=KnownConstants(
            source=source,
            smoothness=theory.smoothness,
            gradient_variance=theory.gradient_variance,
            heterogeneity=theory.heterogeneity,
            initial_gap=theory.initial_gap,
            target=theory.target,
            missing=_missing(theory),
        ),
        agreement=agreement,
        bounds=None if constants is None else plan_bounds(setting, constants),
        digital_or_analog=plan_digital_or_analog(setting, constants, tables) if both and constants else None,
        unknown=unknown,
    )


def _variant_of_sgd(experiment: Experiment) -> str:
    """Return a setting that changes the steps of SGD; empty if there is none."""
    training, correction = experiment.training, experiment.correction
    settings = {
        f"training.schedule = {short(training.schedule)}": training.schedule != "constant",
        "training.proximal": training.proximal,
        "training.reset_momentum": training.reset_momentum,
        "training.sam_radius": training.sam_radius,
        "privacy.noise_multiplier": experiment.privacy.noise_multiplier,
        "privacy.epsilon": experiment.privacy.epsilon,
        f"aggregation.correction = {correction}": not experiment.correction_spec.has_bounds,
        "aggregation.method": not experiment.aggregation.method_spec.has_bounds,
        f"codec.kind = {experiment.codec.kind}": experiment.codec.has_memory,
    }
    return next((setting for setting, is_so in settings.items() if is_so), "")


def _missing(theory: Theory) -> tuple[str, ...]:
    values = (theory.smoothness, theory.gradient_variance, theory.heterogeneity, theory.initial_gap)
    return tuple(f"theory.{key}" for key, value in zip(KEYS, values, strict=True) if value is None)


def _list(keys: tuple[str, ...]) -> str:
    return keys[0] if len(keys) == 1 else ", ".join(keys[:-1]) + f" and {keys[-1]}"
