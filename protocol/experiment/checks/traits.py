"""What each part of an experiment needs of the others, and what it does not preserve for them.

A setting is refused if another one breaks a trait that it needs, unless the combination only lacks a proof.
`aggregation.correction = "auto"` chooses by the same table. So a new part adds one row here, and no
exceptions to other parts.
"""

from collections.abc import Callable, Iterator, Mapping
from math import inf
from operator import attrgetter
from typing import NamedTuple

from protocol.experiment.base.custom_component import OWN, is_own
from protocol.experiment.base.method_specs import CORRECTION_SPECS, METHOD_SPECS, DeclaredMethod, MethodSpec
from protocol.experiment.base.refusal import Refusal
from protocol.experiment.base.trait import Reason, Trait
from protocol.experiment.checks.changing import has_link_memories
from protocol.experiment.checks.compression import has_compressed_gossip
from protocol.experiment.sections.aggregation import ROBUST_RULES
from protocol.experiment.unchecked import UncheckedExperiment


class Part(NamedTuple):
    """A row of the table: a setting, the traits that it needs, and those that it breaks."""

    key: str
    when: tuple[object, ...] | Callable[[UncheckedExperiment], bool]
    """Values of the key, or a condition."""
    needs: tuple[Trait, ...] = ()
    breaks: tuple[Trait, ...] = ()
    instead: str = ""
    """A value of the key that needs and breaks less; empty: leave the key out."""
    because: Mapping[Trait, Reason] = {}
    """The reason for each trait that it needs or breaks, if that is not the usual one."""

    def is_in(self, experiment: UncheckedExperiment) -> bool:
        """Say whether an experiment has this part."""
        if callable(self.when):
            return self.when(experiment)
        value = attrgetter(self.key)(experiment)
        return (OWN if is_own(value) else value) in self.when

    def setting(self, experiment: UncheckedExperiment) -> str:
        """Return the key with its value in an experiment."""
        value = attrgetter(self.key)(experiment)
        shown = (
            f"{value:g}"
            if isinstance(value, float)
            else str(value).lower()
            if isinstance(value, bool)
            else value
        )
        return f"{self.key} = {shown}" if isinstance(value, str | int | float) else self.key

    @property
    def advice(self) -> str:
        """How to do without this part."""
        if not self.instead:
            return f"leave out {self.key}"
        return f"set {self.key} {'to' if ' ' in self.instead else '='} {self.instead}"


def _is_digital(experiment: UncheckedExperiment) -> bool:
    return experiment.radio.kind == "digital"


def _is_analog(experiment: UncheckedExperiment, superposition: str) -> bool:
    return experiment.radio.kind == "analog" and experiment.radio.analog.superposition == superposition


def _has_deadline(experiment: UncheckedExperiment) -> bool:
    return experiment.aggregation.round_deadline_air_s < inf


def _budget(limit: str) -> Part:
    return Part(f"budget.{limit}", lambda e: limit in e.budget.limited, breaks=(T.ALL_STAY,))


def _policy_rows(key: str, is_set: Callable[[UncheckedExperiment], bool]) -> tuple[Part, Part]:
    """Return the rows of a policy, under the key that turns it on."""
    return (
        Part(
            key,
            is_set,
            needs=(T.EXCHANGES, T.ONE_HOP, T.SAME_ROUND),
            breaks=(T.FIXED_LINKS, T.ALL_AWAKE, T.STEADY_SGD, T.NO_POLICY),
            because={T.STEADY_SGD: Reason.NO_PROOF},
        ),
        # A script's round would begin by waiting for the schedule, even after its last step.
        Part(
            key,
            lambda e: is_set(e) and e.aggregation.kind == "server",
            needs=(T.TRAINER, T.ONE_SERVER, T.FRESH_UPDATES, T.POLLING),
        ),
    )


def _rows(key: str, specs: Mapping[str, MethodSpec], plain: str) -> dict[str, Part]:
    return {
        name: Part(key, (name,), one.needs, one.breaks, plain, one.because) for name, one in specs.items()
    }


T = Trait
_RATE_CHANGES = dict.fromkeys((T.STEADY_SGD, T.PLAIN_SGD), Reason.NO_PROOF)
_ONLY_DIGITAL = {T.PACKETS: Reason.NOT_IMPLEMENTED}
_CORRECTIONS = _rows("aggregation.correction", CORRECTION_SPECS, "none")
EXACT_DIFFUSION = _CORRECTIONS["exact_diffusion"]
PARTS: tuple[Part, ...] = (
    Part("aggregation.kind", ("gossip",)),
    Part("aggregation.kind", ("none",), breaks=(T.EXCHANGES,), instead="gossip"),
    Part(
        "aggregation.kind",
        ("tree", "ring", "auto"),
        needs=(T.PACKETS,),
        breaks=(T.GOSSIP, T.ONE_HOP, T.OWN_MESSAGES),
        instead="gossip",
        because=_ONLY_DIGITAL,
    ),
    Part(
        "aggregation.staleness_rounds",
        lambda e: e.aggregation.staleness_rounds > 0 and e.aggregation.kind != "server",
        needs=(T.GOSSIP,),
        breaks=(T.SAME_ROUND,),
        instead="0",
    ),
    Part(
        "aggregation.gossip_steps",
        lambda e: e.aggregation.gossip_steps > 1,
        needs=(T.SAME_ROUND,),
        instead="1",
    ),
    Part("aggregation.round_deadline_air_s", _has_deadline, needs=(T.SAME_ROUND,)),
    # Without ACKs, only one end drops a late frame.
    Part(
        "aggregation.round_deadline_air_s",
        lambda e: _has_deadline(e) and e.radio.kind == "ideal",
        breaks=(T.KEEPS_MEAN,),
    ),
    # Servers
    Part(
        "aggregation.kind",
        ("server",),
        needs=(T.WHOLE_MODEL,),
        breaks=(T.GOSSIP, T.EQUALS, T.OVERHEARD),
        instead="gossip",
    ),
    Part("aggregation.kind", lambda e: e.aggregation.kind != "server", breaks=(T.SERVER,), instead="server"),
    Part(
        "aggregation.outer_adam",
        (True,),
        needs=(T.SERVER,),
        instead="false",
        because={T.SERVER: Reason.NOT_IMPLEMENTED},
    ),
    # A script cannot skip its steps while it is a straggler.
    Part(
        "aggregation.round_deadline_air_s",
        lambda e: _has_deadline(e) and e.aggregation.kind == "server",
        needs=(T.TRAINER, T.PLAIN_UPLINKS, T.FRESH_UPDATES),
    ),
    Part(
        "aggregation.staleness_rounds",
        lambda e: e.aggregation.staleness_rounds > 0 and e.aggregation.kind == "server",
        needs=(T.TRAINER, T.PLAIN_UPLINKS),
        breaks=(T.FRESH_UPDATES,),
        instead="0",
    ),
    Part("radio.kind", ("analog",), breaks=(T.PLAIN_UPLINKS,), instead="digital"),
    Part("radio.access", lambda e: e.radio.contends, breaks=(T.PLAIN_UPLINKS,), instead="tdma"),
    Part("codec.kind", lambda e: e.codec.has_memory, breaks=(T.PLAIN_UPLINKS,), instead="float32"),
    Part("training.calibration_rounds", lambda e: e.training.calibration_rounds > 0, needs=(T.EQUALS,)),
    Part(
        "training.momentum",
        lambda e: e.training.momentum > 0,
        breaks=(T.PLAIN_SGD,),
        instead="0",
        because=_RATE_CHANGES,
    ),
    # Two tiers
    Part(
        "aggregation.clusters",
        lambda e: e.aggregation.num_servers > 1,
        needs=(T.PACKETS, T.FRESH_UPDATES, T.ALL_STAY),
        breaks=(T.ONE_SERVER,),
        instead="1",
        because=_ONLY_DIGITAL,
    ),
    Part("aggregation.round_deadline_air_s", _has_deadline, needs=(T.ONE_SERVER,)),
    Part("codec.kind", lambda e: e.codec.has_memory, needs=(T.ONE_SERVER,), instead="float32"),
    Part("radio.access", lambda e: e.radio.contends, needs=(T.ONE_SERVER,), instead="tdma"),
    Part("graph.kind", lambda e: e.graph.has_edges_by_round, needs=(T.ONE_SERVER,), instead="star"),
    Part("graph.kind", ("trace",), needs=(T.ONE_SERVER,), instead="star"),
    Part("trace.positions", lambda e: bool(e.trace.positions), needs=(T.ONE_SERVER,)),
    # Changing graphs
    Part(
        "graph.kind",
        lambda e: e.links_change and e.graph.has_edges_by_round,
        breaks=(T.FIXED_LINKS,),
        instead="a static graph",
    ),
    Part(
        "graph.kind",
        lambda e: e.links_change and e.graph.is_directed and not e.graph.is_custom,
        breaks=(T.TWO_WAY, T.KEEPS_MEAN),
        instead="random_pairs",
    ),
    Part(
        "graph.directed",
        lambda e: e.graph.is_directed and e.graph.is_custom and e.aggregation.kind != "none",
        needs=(T.ONE_SERVER,),
        breaks=(T.TWO_WAY, T.KEEPS_MEAN, T.FIXED_LINKS),
        instead="false",
    ),
    Part(
        "graph.sleep_share",
        lambda e: e.links_change and e.graph.sleep_share > 0,
        breaks=(T.FIXED_LINKS, T.ALL_AWAKE),
    ),
    Part(
        "trace.presence",
        lambda e: e.links_change and e.devices_leave,
        breaks=(T.FIXED_LINKS,),
        instead="always",
    ),
    Part("aggregation.kind", ("tree", "ring", "auto"), needs=(T.FIXED_LINKS,), instead="gossip"),
    Part("training.calibration_rounds", lambda e: e.training.calibration_rounds > 0, needs=(T.ALL_AWAKE,)),
    Part("codec.kind", lambda e: e.codec.has_memory, needs=(T.TWO_WAY,), instead="float32"),
    Part(
        "codec.kind",
        lambda e: has_link_memories(e) and e.graph.kind != "random_pairs",
        needs=(T.OWN_FRAMES,),
        instead="float32",
    ),
    Part(
        "radio.cast",
        lambda e: _is_digital(e) and e.radio.cast == "broadcast",
        breaks=(T.OWN_FRAMES,),
        instead="unicast",
    ),
    Part("radio.kind", ("analog",), needs=(T.TWO_WAY,), instead="digital"),
    # Policies
    *_policy_rows("policy.kind", lambda e: e.policy.kind != "none"),
    *_policy_rows("policy.power", lambda e: e.policy.kind == "none" and e.policy.is_active),
    Part("training.local_steps", ("adaptive",), needs=(T.NO_POLICY,), instead="a number"),
    Part("aggregation.round_deadline_air_s", _has_deadline, breaks=(T.POLLING,)),
    Part("radio.access", lambda e: e.radio.contends, breaks=(T.POLLING,), instead="tdma"),
    Part(
        "radio.duty_cycle", lambda e: e.radio.kind != "ideal" and e.radio.duty_cycle < 1, breaks=(T.POLLING,)
    ),
    # Methods
    *_rows("aggregation.method", METHOD_SPECS, "mixing").values(),
    Part(
        "aggregation.rule",
        lambda e: e.aggregation.rule != "weighted_mean",
        needs=(T.MIXING,),
        instead="weighted_mean",
    ),
    Part("radio.access", lambda e: e.radio.contends, needs=(T.ALL_SEND,), instead="tdma"),
    Part("training.local_steps", ("adaptive",), needs=(T.ALL_SEND,), instead="a number"),
    Part(
        "radio.analog.payload",
        lambda e: e.radio.kind == "analog" and e.radio.analog.payload == "differences",
        needs=(T.MIXING,),
        instead="models",
    ),
    Part(
        "codec.kind",
        lambda e: e.codec.has_memory and e.aggregation.kind == "server",
        needs=(T.MIXING,),
        instead="float32",
    ),
    # Rules
    Part("aggregation.rule", ("weighted_mean",)),
    Part("aggregation.rule", (OWN,), breaks=(T.KEEPS_MEAN,), instead="weighted_mean"),
    Part("aggregation.rule", ROBUST_RULES, breaks=(T.KEEPS_MEAN,), instead="weighted_mean"),
    # Attacks; false labels are only other data
    Part(
        "attack",
        lambda e: any(attack.lies for attack in e.attack),
        needs=(T.OWN_MESSAGES, T.MIXING),
        breaks=(T.KEEPS_MEAN,),
    ),
    Part(
        "attack",
        lambda e: any(attack.kind == "alie" for attack in e.attack),
        needs=(T.OVERHEARD,),
        instead="another kind, such as noise",
    ),
    Part(
        "attack",
        lambda e: any(attack.listens for attack in e.attack),
        needs=(T.WHOLE_MODEL,),
        instead="another kind, such as noise",
    ),
    # Corrections
    Part("aggregation.correction", ("auto",)),
    *_CORRECTIONS.values(),
    Part(
        "aggregation.outer_momentum",
        lambda e: e.aggregation.correction == "outer" and e.aggregation.outer_momentum > 0.5,
        needs=(T.NO_LAG,),  # on quadratic losses, one bit diverges with 0.7, and two bits with 0.9
        instead="0.5",
    ),
    # Codecs
    Part("codec.kind", ("float32",)),
    Part("codec.kind", ("float16", "int8", "fp8", OWN), needs=(T.PACKETS,), instead="float32"),
    Part(
        "codec.kind",
        ("rotated", "top_k", "random_k"),
        # Each place of a frame has a memory, which must be equal at both ends.
        needs=(T.PACKETS, T.MEMORIES, T.SAME_ROUND, T.WHOLE_MODEL, T.INTACT),
        instead="float32",
    ),
    Part("codec.kind", has_compressed_gossip, needs=(T.ACKS,), instead="float32"),
    Part("aggregation.kind", ("ring", "auto"), breaks=(T.MEMORIES,), instead="tree"),
    Part(
        "codec.kind",
        lambda e: e.codec.has_memory and e.aggregation.kind == "server",
        needs=(T.OWN_FRAMES,),  # each client has a memory of its own
        instead="float32",
        because={T.OWN_FRAMES: Reason.NOT_IMPLEMENTED},
    ),
    Part(
        "codec.kind",
        lambda e: has_compressed_gossip(e) and (e.codec.kind, e.codec.bits) != ("rotated", 4),
        breaks=(T.NO_LAG,),
        instead="float32",
    ),
    Part("codec.parameters", ("all",)),
    Part("codec.parameters", ("turns", OWN), needs=(T.SAME_ROUND,), breaks=(T.WHOLE_MODEL,), instead="all"),
    Part("codec.parameters", (OWN,), breaks=(T.EVEN_TURNS,), instead="all"),
    # Radios
    Part("radio.kind", ("ideal", "digital")),
    Part(
        "radio.kind",
        ("analog",),
        needs=(T.SAME_ROUND,),
        breaks=(T.PACKETS, T.KEEPS_MEAN),
        instead="digital",
        because={T.SAME_ROUND: Reason.PHYSICS},
    ),
    Part("radio.kind", lambda e: _is_analog(e, "over_the_air"), breaks=(T.OVERHEARD,), instead="digital"),
    Part(
        "radio.kind",
        lambda e: _is_analog(e, "orthogonal"),
        breaks=(T.OVERHEARD,),
        instead="digital",
        because={T.OVERHEARD: Reason.NOT_IMPLEMENTED},
    ),
    Part(
        "radio.analog.payload",
        lambda e: e.radio.kind == "analog" and e.radio.analog.payload == "differences",
        needs=(T.WHOLE_MODEL, T.FIXED_LINKS, T.GOSSIP),  # a server's clients send changes in any case
        instead="models",
        because={T.GOSSIP: Reason.MATHEMATICS},
    ),
    Part(
        "radio.symmetric",
        lambda e: _is_digital(e) and e.radio.symmetric,
        needs=(T.SAME_ROUND,),
        instead="false",
    ),
    Part(
        "radio.symmetric",
        lambda e: _is_digital(e) and not e.radio.symmetric,
        breaks=(T.KEEPS_MEAN,),
        instead="true",
    ),
    Part(
        "radio.symmetric",
        lambda e: _is_digital(e) and not e.radio.acknowledged,
        breaks=(T.ACKS,),
        instead="true",
    ),
    Part(
        "radio.bad_packets",
        lambda e: _is_digital(e) and e.radio.bad_packets == "accept",
        needs=(T.SAME_ROUND,),
        breaks=(T.KEEPS_MEAN, T.INTACT),
        instead="erase",
    ),
    Part("radio.snr", ("trace",), needs=(T.PACKETS,), instead="geometry"),
    # Each device simulates the contention of all, so it must know what they send, and when.
    Part(
        "radio.access", lambda e: e.radio.contends, needs=(T.PACKETS, T.ONE_HOP, T.SAME_ROUND), instead="tdma"
    ),
    # Local training
    Part("training.loop", ("script",), breaks=(T.TRAINER,), instead="built_in"),
    Part("training.optimiser", ("sgd",)),
    Part("training.optimiser", ("adamw", OWN), breaks=(T.STEADY_SGD, T.PLAIN_SGD), instead="sgd"),
    Part(
        "training.schedule",
        lambda e: e.training.schedule != "constant",
        breaks=(T.STEADY_SGD, T.PLAIN_SGD),
        instead="constant",
        because=_RATE_CHANGES,
    ),
    Part(
        "training.warmup_steps",
        lambda e: e.training.warmup_steps > 0,
        breaks=(T.STEADY_SGD, T.PLAIN_SGD),
        instead="0",
        because=_RATE_CHANGES,
    ),
    Part(
        "training.local_steps", (0,), breaks=(T.STEADY_SGD, T.PLAIN_SGD, T.STEPS), instead="a larger number"
    ),
    Part(
        "training.local_steps",
        ("adaptive",),
        needs=(T.SAME_ROUND, T.PACKETS, T.EQUALS),  # frames announce the steps of the next round
        breaks=(T.STEADY_SGD,),
        instead="a number",
        because=_ONLY_DIGITAL,
    ),
    Part("training.device_weights", ("samples",), breaks=(T.STEADY_SGD,), instead="equal"),
    Part(
        "privacy.max_epsilon",
        lambda e: e.privacy.is_on and e.privacy.max_epsilon < inf,
        breaks=(T.STEADY_SGD, T.PLAIN_SGD),
    ),
    # Hosts and budgets
    # Only one end of a link misses a late frame.
    Part(
        "runtime.round_deadline_wall_s",
        lambda e: e.runtime.round_deadline_wall_s < inf,
        needs=(T.GOSSIP,),
        breaks=(T.KEEPS_MEAN,),
    ),
    Part("transport.kind", ("zmq", "memory", "gloo", "nccl")),
    # If time runs out amid a tree, a rank may send to one that already waits for the next schedule.
    Part(
        "transport.kind",
        lambda e: e.transport.kind == "nccl" and e.aggregation.is_scheduled,
        needs=(T.ALL_STAY,),
        instead="gloo",
    ),
    *map(_budget, ("joules", "seconds", "run_joules", "run_seconds")),
)
"""A key with kinds names each of them in a row, so that a new kind gets nothing by default."""


def is_possible(part: Part, experiment: UncheckedExperiment) -> bool:
    """Say whether an experiment breaks nothing that a part needs."""
    needs = set(part.needs)
    return not any(other.is_in(experiment) for other in PARTS if not needs.isdisjoint(other.breaks))


def find_unmet_declarations(experiment: UncheckedExperiment, declared: DeclaredMethod) -> Iterator[str]:
    """Yield a message for each setting of a valid experiment that rules out what its custom method sends."""
    needs_more = declared.reads_each and experiment.radio.kind == "analog"
    instead = "a class with reads_each = False" if needs_more else "mixing"
    rows = _rows("aggregation.method", {OWN: declared.spec}, instead)
    return (refusal.message for refusal in find_unmet_needs(experiment, *rows.values()))


def find_unmet_needs(experiment: UncheckedExperiment, *more: Part) -> Iterator[Refusal]:
    """Yield a refusal for each pair of settings of which one breaks what the other needs.

    more: rows beside those of the table.
    """
    accepted = {Reason.NO_PROOF, *[Reason.DIVERGENCE] * experiment.training.allow_divergence}
    for part, other, trait, reason in _unmet_needs(experiment, set(Reason) - accepted, *more):
        allow = ", or set training.allow_divergence = true" * (reason is Reason.DIVERGENCE)
        yield Refusal(
            f"{part.setting(experiment)}: needs {trait.text}, so it cannot be combined with "
            f"{other.setting(experiment)} (reason: {reason.value}); {part.advice}, or {other.advice}{allow}",
            trait,
        )


def unproven_warnings(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield a warning for each pair of settings that runs without a proof of convergence."""
    for part, other, trait, reason in _unmet_needs(experiment, {Reason.NO_PROOF}):
        yield (
            f"{part.setting(experiment)}: has {reason.value} with {other.setting(experiment)}, since it "
            f"assumes {trait.text}; compare it with a run without either"
        )


def _unmet_needs(
    experiment: UncheckedExperiment, reasons: set[Reason], *more: Part
) -> Iterator[tuple[Part, Part, Trait, Reason]]:
    """Yield, once for each pair of settings, the first unmet need that has one of these reasons."""
    parts = [part for part in (*PARTS, *more) if part.is_in(experiment)]
    told: set[frozenset[str]] = set()
    for part in parts:
        for trait, other in ((trait, one) for one in parts for trait in part.needs if trait in one.breaks):
            reason = part.because.get(trait) or other.because.get(trait) or trait.reason
            if reason in reasons and (pair := frozenset((part.key, other.key))) not in told:
                told.add(pair)
                yield part, other, trait, reason
