"""Step sizes that compression with a memory allows.

The memory follows the parameters with a delay, which long steps turn into growing oscillations. The factors
in codec_specs.py were found on quadratic losses: for gossip on rings and complete graphs of 8 devices, and
for servers and trees with 4 devices. docs/compression.md has the limits.
"""

from collections.abc import Iterator

from protocol.experiment.base.codec_specs import StepLimits, StepSettings, codec_kinds
from protocol.experiment.base.refusal import Refusal
from protocol.experiment.unchecked import UncheckedExperiment


def has_compressed_gossip(experiment: UncheckedExperiment) -> bool:
    """Say whether neighbours mix compressed differences."""
    return experiment.codec.has_memory and experiment.aggregation.kind == "gossip"


def has_compressed_tree(experiment: UncheckedExperiment) -> bool:
    """Say whether a tree carries compressed changes."""
    return experiment.codec.has_memory and experiment.aggregation.kind == "tree"


def check_mixing_step(experiment: UncheckedExperiment) -> Iterator[Refusal]:
    """Yield a validation error if `aggregation.step` is so large that compressed gossip diverges."""
    if not has_compressed_gossip(experiment) or experiment.training.allow_divergence:
        return
    codec = experiment.codec
    step = experiment.aggregation.step
    most = round(_step_limits(experiment).max_gossip_step, 6)
    if step > most:
        settings = [f"codec.kind = {codec.kind}"]
        settings += [f"codec.{name} = {getattr(codec, name):g}" for name in codec.spec.settings]
        yield Refusal(
            f"aggregation.step = {step:g}: diverges above {most:g} with {' and '.join(settings)}, "
            f"since error feedback lags behind; set it to {good_mixing_step(experiment):g}",
            keys=("aggregation.step",),
        )


def good_mixing_step(experiment: UncheckedExperiment) -> float:
    """Return the step size with which gossip over the codec of an experiment converges well."""
    return round(_step_limits(experiment).good_gossip_step, 6)


def compressed_update_warnings(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield a warning for each doubt about the compressed updates of a server or a tree."""
    codec, aggregation = experiment.codec, experiment.aggregation
    if not codec.has_memory or aggregation.kind not in ("server", "tree"):
        return
    if aggregation.step > (most := round(_max_update_step(experiment), 6)):
        yield (
            f"aggregation.step = {aggregation.step:g}: with codec.kind = {codec.kind}, training can diverge "
            f"above {most:.2g} if the local steps of a round go far, since error feedback lags behind; if "
            f"the loss oscillates, lower it"
        )
    if codec.spec.chooses_coordinates and aggregation.rule in ("median", "trimmed_mean"):
        others = codec_kinds(lambda spec: spec.sends == "differences" and not spec.chooses_coordinates)
        yield (
            f"aggregation.rule = {aggregation.rule}: discards much of the updates of codec.kind = "
            f"{codec.kind}, since clients send different coordinates; use codec.kind = {' or '.join(others)}"
        )


def _max_update_step(experiment: UncheckedExperiment) -> float:
    """Return the step size above which compressed updates may diverge.

    Here the step scales learning itself, so the limit only binds if the local steps of one round come close
    to a minimum. A shorter step would needlessly slow down all other runs.
    """
    aggregation = experiment.aggregation
    limits = _step_limits(experiment)
    most = limits.max_update_step
    if aggregation.kind == "server" and limits.shrinks_with_participation:
        most *= aggregation.participation  # a client's memories only advance when it takes part
    if aggregation.correction == "outer" and not aggregation.outer_adam:
        exponent = 1 if aggregation.outer_nesterov else 1.5
        most *= (1 - aggregation.outer_momentum) ** exponent / aggregation.outer_rate
    return most


def max_correction_step(experiment: UncheckedExperiment) -> float:
    """Return the largest step size beta of exact diffusion that `auto` takes with this codec."""
    return _step_limits(experiment).max_correction_step


def _step_limits(experiment: UncheckedExperiment) -> StepLimits:
    """Return the step sizes that the codec of an experiment allows."""
    codec = experiment.codec
    if codec.spec.step_limits is None:
        return StepLimits()
    return codec.spec.step_limits(StepSettings(codec.bits, codec.share, experiment.aggregation.step))
