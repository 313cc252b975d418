"""What `aggregation.secure` needs, and what it rules out: its rows in the table of traits."""

from collections.abc import Iterator

from protocol.experiment.base.limits import MIN_SECURE_DEVICES
from protocol.experiment.base.trait import Reason, Trait
from protocol.experiment.checks.part import Part
from protocol.experiment.unchecked import UncheckedExperiment

T = Trait
_NOT_ONLY_SUMS = (T.ONLY_SUMS,)
_NOT_IMPLEMENTED = {T.ONLY_SUMS: Reason.NOT_IMPLEMENTED}
SECURE_PARTS = (
    Part(
        "aggregation.secure and aggregation.kind != none",
        "false",
        needs=(T.ONLY_SUMS, T.LOCAL_FILES, T.IDEAL_RADIO, T.FIXED_LINKS, T.ALL_STAY, T.WHOLE_MODEL, T.STEPS),
        # A sum waits in its round, so a fault that drops the frames of that round would never end.
        breaks=(T.GOSSIP, T.ONE_HOP, T.OWN_MESSAGES, T.BACKGROUND, T.LATE_START, T.LOSSY),
    ),
    Part(
        "aggregation.relays and aggregation.kind = gossip",
        "0",
        breaks=_NOT_ONLY_SUMS,
        because=_NOT_IMPLEMENTED,
    ),
    Part("runtime.site_files = coordinator", "local", breaks=(T.LOCAL_FILES,)),
    Part("radio.kind != ideal", "ideal", breaks=(T.IDEAL_RADIO,)),
    # Trees and rings pass plain means and fall back on gossip; a secure sum has its own tree.
    Part("aggregation.kind = tree|ring|auto|server", "gossip", breaks=_NOT_ONLY_SUMS),
    Part("aggregation.rule != weighted_mean", "weighted_mean", breaks=_NOT_ONLY_SUMS),
    # These would mix a device's own update into the model that it gives to others.
    Part("aggregation.correction = custom", "none", breaks=_NOT_ONLY_SUMS),
    Part("aggregation.step", "1", breaks=_NOT_ONLY_SUMS),
    Part("aggregation.step_decay_rounds", breaks=_NOT_ONLY_SUMS),
    Part("aggregation.gossip_steps", "1", breaks=_NOT_ONLY_SUMS, because={T.ONLY_SUMS: Reason.DEFINITION}),
    Part("aggregation.round_deadline_air_s", breaks=_NOT_ONLY_SUMS),
    Part("codec.kind != float32", "float32", breaks=_NOT_ONLY_SUMS, because=_NOT_IMPLEMENTED),
    Part("transport.kind = nccl", "zmq or gloo", breaks=_NOT_ONLY_SUMS, because=_NOT_IMPLEMENTED),
    Part("training.local_steps = adaptive", "a number", breaks=_NOT_ONLY_SUMS),  # frames announce losses
)


def check_secure(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield an error message if a secure run has too few devices."""
    if experiment.aggregation.is_secure and experiment.devices < MIN_SECURE_DEVICES:
        yield (
            f"aggregation.secure = true: needs at least {MIN_SECURE_DEVICES} devices, since a sum of two "
            f"reveals each part to the other; there are {experiment.devices}, so add more or set it to false"
        )
