"""The table of codecs: what each sends, keeps and needs.

A row names its layout class, which has the sizes of packets and the operations to code them. Settings,
refusals, frame headers, buckets, plans and memory estimates follow from the two. Other modules compare a kind
with `float32` to ask whether there is any encoding.
"""

from collections.abc import Callable, Mapping
from math import inf
from typing import Literal, NamedTuple

from protocol.experiment.base.trait import Trait


class StepLimits(NamedTuple):
    """The step sizes that a codec allows; checks/compression.py says how they were found."""

    good_gossip_step: float = 1.0
    """The `aggregation.step` that a refusal recommends."""
    max_gossip_step: float = inf
    """The `aggregation.step` above which plain gossip diverges."""
    max_update_step: float = inf
    """The same for the updates of a server or a tree, before it is reduced for outer momentum."""
    shrinks_with_participation: bool = False
    """Whether `max_update_step` is proportional to the share of clients that take part in a round."""
    max_correction_step: float = 1.0
    """The largest step size beta of exact diffusion that `auto` takes."""


class StepSettings(NamedTuple):
    """The settings on which step limits depend: `codec.bits`, `codec.share` and `aggregation.step`."""

    bits: int
    share: float
    step: float


class CodecSpec(NamedTuple):
    """A value of `codec.kind`. The defaults describe 8-bit integers with one scale per packet."""

    number: int
    """Identifies the codec in frame headers, so it must never change."""
    layout: str = "protocol.wire.codecs.codec:Layout"
    """`module:name` of its layout class. It is a string because layouts import the settings."""
    sends: Literal["values", "differences", "updates"] = "values"
    """What a frame carries: the values themselves, their differences to a memory (a `DifferenceLayout`), or
    updates that the method compresses."""
    settings: tuple[Literal["bits", "share"], ...] = ()
    """The settings of `codec` that it reads. Its layout class has a field for each."""
    bits: int = 8
    """The bits per value that a policy is told, unless `codec.bits` sets them."""
    state_vectors: tuple[int, int] = (0, 0)
    """Vectors of a message's size that a device keeps for it: in any case, and for each neighbour."""
    allows_buckets: bool = True
    """Whether a frame may be coded bucket by bucket. Differences never are."""
    bucket_factor: int = 1
    """A bucket of gossip covers so many times the usual number of values."""
    is_elementwise: bool = False
    """Whether each value is coded by itself, so that shards give the result of a whole model."""
    clips_at: float | None = None
    """The largest magnitude that it can represent, if that is fixed."""
    needs: tuple[Trait, ...] = ()
    """The traits that it needs, beyond those that follow from `sends`."""
    step_limits: Callable[[StepSettings], StepLimits] | None = None
    """Returns the step sizes that it allows; None if no limit is known."""
    needs_short_step: bool = False
    """Whether `aggregation.step` is tuned to it, so that choosing another named method resets the step."""
    bits_without_lag: int | None = None
    """Of differences: the `codec.bits` with which the delay of error feedback does no harm."""
    chooses_coordinates: bool = False
    """Of differences: whether senders choose different coordinates, which a median would discard."""


def _rotated_limits(settings: StepSettings) -> StepLimits:
    if settings.bits == 1:
        return StepLimits(
            max_update_step=1.4,
            shrinks_with_participation=True,
            max_correction_step=0.1 / settings.step,
        )
    if settings.bits == 2:
        return StepLimits(max_update_step=12.0)
    return StepLimits()


def _top_k_limits(settings: StepSettings) -> StepLimits:
    return StepLimits(
        good_gossip_step=2 * settings.share,
        max_gossip_step=6 * settings.share,
        max_update_step=6 * settings.share,
        shrinks_with_participation=True,
        max_correction_step=settings.share,
    )


def _random_k_limits(settings: StepSettings) -> StepLimits:
    return StepLimits(
        good_gossip_step=0.5 * settings.share,
        max_gossip_step=1.5 * settings.share,
        max_update_step=1.5 * settings.share,
        shrinks_with_participation=True,
        max_correction_step=settings.share / 5,
    )


_MEMORY_AND_PROPOSAL = (2, 2)

CUSTOM_CODEC = CodecSpec(number=4, allows_buckets=False)
"""The row of all custom number formats; devices compare the files of these when they join."""
CODEC_SPECS: Mapping[str, CodecSpec] = {
    "float32": CodecSpec(number=1, bits=32, is_elementwise=True),
    "float16": CodecSpec(number=2, bits=16, is_elementwise=True, clips_at=65_504),
    "int8": CodecSpec(number=3),
    "fp8": CodecSpec(number=5),
    "rotated": CodecSpec(
        number=6,
        layout="protocol.wire.codecs.rotated:RotatedLayout",
        sends="differences",
        settings=("bits",),
        state_vectors=_MEMORY_AND_PROPOSAL,
        step_limits=_rotated_limits,
        bits_without_lag=4,
    ),
    "top_k": CodecSpec(
        number=7,
        layout="protocol.wire.codecs.sparse:SparseLayout",
        sends="differences",
        settings=("share",),
        bits=32,
        state_vectors=_MEMORY_AND_PROPOSAL,
        step_limits=_top_k_limits,
        needs_short_step=True,
        chooses_coordinates=True,
    ),
    "random_k": CodecSpec(
        number=8,
        layout="protocol.wire.codecs.sparse:SparseLayout",
        sends="differences",
        settings=("share",),
        bits=32,
        state_vectors=_MEMORY_AND_PROPOSAL,
        step_limits=_random_k_limits,
        needs_short_step=True,
    ),
    "sparse_signs": CodecSpec(
        number=9,
        layout="protocol.wire.codecs.signs:SignLayout",
        sends="updates",
        settings=("share",),
        bits=32,
        bucket_factor=8,  # with tiny payloads, the latency would limit a link
        needs=(Trait.COMMON_MODEL,),
    ),
}


def codec_spec(kind: str) -> CodecSpec:
    """Return the row of a built-in or custom codec."""
    return CODEC_SPECS.get(kind, CUSTOM_CODEC)


def codec_kinds(holds: Callable[[CodecSpec], bool]) -> tuple[str, ...]:
    """Return the names of the built-in codecs whose row meets a condition, in the order of the table."""
    return tuple(kind for kind, spec in CODEC_SPECS.items() if holds(spec))


VALUE_KINDS = codec_kinds(lambda spec: spec.sends == "values")
MEMORY_KINDS = codec_kinds(lambda spec: spec.sends == "differences")
COMPRESSING_KINDS = codec_kinds(lambda spec: spec.sends != "values")
