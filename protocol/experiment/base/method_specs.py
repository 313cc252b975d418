"""The table of gossip methods and corrections: what each sends, keeps and needs.

Settings, refusals, frame sizes, plans and memory estimates follow from it; see docs/developers/methods.md.
"""

from collections.abc import Mapping
from typing import NamedTuple

from pydantic import BaseModel, PositiveInt

from protocol.experiment.base.custom_component import CUSTOM
from protocol.experiment.base.trait import Reason, Trait


class MethodSpec(NamedTuple):
    """A value of `aggregation.method` or `aggregation.correction`."""

    factory: str = ""
    """`module:name` of the callable with which a device creates it. The coordinator never imports that."""
    num_vectors: int = 1
    """Vectors of the model's size that are sent per exchange: by a method in one frame, by a correction at a
    server in one frame each."""
    scalars_per_packet: int = 0
    """Numbers that a method appends to each packet; they stay float32. It must then break `MEMORIES`."""
    sends_shares: bool = False
    """Whether a method subtracts what it has delivered, so that a sender's weights sum to 1, not a
    receiver's."""
    state_vectors: tuple[int, int] = (0, 0)
    """Vectors of the model's size that a device keeps for it: in any case, and for each neighbour."""
    has_bounds: bool = False
    """Whether the convergence bounds of `hearsay plan` apply."""
    needs: tuple[Trait, ...] = ()
    breaks: tuple[Trait, ...] = ()
    because: Mapping[Trait, Reason] = {}
    """The reason for each trait that it needs or breaks, if that is not the usual one."""


T = Trait
_DIGITAL_GOSSIP = (T.GOSSIP, T.PACKETS, T.WHOLE_MODEL)
_ONLY_DIGITAL_GOSSIP = {T.GOSSIP: Reason.MATHEMATICS, T.PACKETS: Reason.NOT_IMPLEMENTED}
# Biases must sum to zero, and diverge if a parameter is exchanged much less often than others.
_BALANCED_BIASES = (T.EXCHANGES, T.GOSSIP, T.SAME_ROUND, T.KEEPS_MEAN, T.EVEN_TURNS, T.STEADY_SGD, T.ALL_STAY)
_BY_DEFINITION = dict.fromkeys((T.GOSSIP, T.SAME_ROUND, T.ALL_STAY), Reason.MATHEMATICS)
# Momentum amplifies delays, also those of parameters that are mixed only now and then.
_NO_DELAYS = dict.fromkeys((T.SAME_ROUND, T.WHOLE_MODEL), Reason.DIVERGENCE)
_SAME_UPDATES = (T.COMPLETE, T.FIXED_LINKS, T.SAME_ROUND, T.ALL_PACKETS, T.INTACT)

METHOD_SPECS: Mapping[str, MethodSpec] = {
    "mixing": MethodSpec("node.aggregation.mixing_rule:create_mixing", has_bounds=True),
    "gradient_tracking": MethodSpec(
        "node.aggregation.methods.gradient_tracking:GradientTracking",
        num_vectors=2,
        state_vectors=(5, 0),
        needs=(*_DIGITAL_GOSSIP, *_BALANCED_BIASES, T.PLAIN_SGD),
        breaks=(T.MIXING, T.ATTACKABLE),
        because=_ONLY_DIGITAL_GOSSIP | _BY_DEFINITION,
    ),
    "push_sum": MethodSpec(
        "node.aggregation.methods.push_sum:PushSum",
        scalars_per_packet=1,
        sends_shares=True,
        state_vectors=(8, 1),
        needs=(*_DIGITAL_GOSSIP, T.SAME_ROUND, T.ACKS, T.INTACT),  # or mass is lost
        breaks=(T.MIXING, T.ATTACKABLE, T.MEMORIES),
        because=_ONLY_DIGITAL_GOSSIP,
    ),
    "sparseloco": MethodSpec(
        "node.aggregation.methods.sparse_loco:SparseLoCo",
        state_vectors=(2, 0),
        needs=(*_DIGITAL_GOSSIP, *_SAME_UPDATES, T.ONE_EXCHANGE, T.SIGNS, T.ALL_HAVE_DATA),
        breaks=(T.MIXING, T.ATTACKABLE),
        because=_ONLY_DIGITAL_GOSSIP | dict.fromkeys(_SAME_UPDATES, Reason.MATHEMATICS),
    ),
    CUSTOM: MethodSpec(  # `DeclaredMethod` has the rest
        state_vectors=(8, 1),
        needs=(T.ONE_HOP, T.WHOLE_MODEL, T.ONE_SERVER),
        breaks=(T.MIXING,),
    ),
}
CORRECTION_SPECS: Mapping[str, MethodSpec] = {
    "none": MethodSpec(has_bounds=True),
    "exact_diffusion": MethodSpec(
        "node.aggregation.correction:exact_diffusion",
        state_vectors=(2, 0),
        has_bounds=True,
        needs=(T.EQUALS, *_BALANCED_BIASES, T.MIXING),
        because=_BY_DEFINITION | {T.MIXING: Reason.MATHEMATICS},
    ),
    "quasi_global": MethodSpec(
        "node.aggregation.correction:quasi_global",
        state_vectors=(3, 0),
        needs=(T.EQUALS, T.MIXING, *_NO_DELAYS, T.STEADY_SGD),
        because=_NO_DELAYS,
    ),
    "outer": MethodSpec(
        "node.aggregation.correction:outer_optimiser",
        state_vectors=(3, 0),
        needs=(T.MIXING, *_NO_DELAYS, T.ALL_HAVE_DATA),
        because=_NO_DELAYS,
    ),
    "scaffold": MethodSpec(  # the roles of node/aggregation/server/ create it, and send its vector
        num_vectors=2,
        state_vectors=(5, 1),
        has_bounds=True,
        # A control variate is an update divided by its steps.
        needs=(T.SERVER, T.ONE_SERVER, T.STEPS, T.PLAIN_SGD, T.MIXING, T.PACKETS, T.FRESH_UPDATES),
        breaks=(T.MEMORIES,),
        because={T.PLAIN_SGD: Reason.DIVERGENCE, T.PACKETS: Reason.NOT_IMPLEMENTED},
    ),
    CUSTOM: MethodSpec(state_vectors=(3, 0), has_bounds=True, needs=(T.EQUALS, T.MIXING)),
}


class DeclaredMethod(BaseModel, frozen=True, extra="forbid"):
    """What a custom method has declared; devices report it, since the coordinator cannot load the method."""

    num_values: PositiveInt | None = None
    """Numbers in a message; None if it has the shape of the parameters."""
    num_vectors: PositiveInt = 1
    """The same in vectors of the model's size, rounded up."""
    per_neighbour: bool = False
    optional: bool = False
    variable: bool = False
    reads_each: bool = True

    @property
    def spec(self) -> MethodSpec:
        """Its row in the table of methods."""
        usual = METHOD_SPECS[CUSTOM]
        common, each = usual.state_vectors
        each += 3 * self.per_neighbour  # a message, and two send buffers
        is_irregular = self.per_neighbour or self.optional
        needs = {
            T.PACKETS: self.reads_each and not self.variable,  # an analog receiver gets only the sum
            T.GOSSIP: self.per_neighbour,
            T.OWN_FRAMES: self.per_neighbour,
            T.SAME_ROUND: is_irregular,
        }
        breaks = {
            T.MEMORIES: is_irregular,
            T.ALL_SEND: self.optional,
            T.FIXED_LENGTH: self.variable,
        }
        return MethodSpec(
            num_vectors=self.num_vectors,
            state_vectors=(self.num_vectors * common, self.num_vectors * each),
            needs=(*usual.needs, *(trait for trait, holds in needs.items() if holds)),
            breaks=(*usual.breaks, *(trait for trait, holds in breaks.items() if holds)),
            because={T.GOSSIP: Reason.MATHEMATICS},
        )
