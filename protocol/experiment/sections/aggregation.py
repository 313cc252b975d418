"""Sections `aggregation` and `codec` of an experiment: how parameters are encoded and averaged."""

from math import inf
from typing import TYPE_CHECKING, Annotated, Literal, TypeAlias, get_args

from pydantic import Field

from protocol.experiment.base.codec_specs import (
    CODEC_SPECS,
    COMPRESSING_KINDS,
    MEMORY_KINDS,
    CodecSpec,
    codec_kinds,
    codec_spec,
)
from protocol.experiment.base.condition import When
from protocol.experiment.base.custom_component import CUSTOM, Options, OrCustom
from protocol.experiment.base.limits import MAX_DEVICES
from protocol.experiment.base.method_specs import CORRECTION_SPECS, METHOD_SPECS, MethodSpec
from protocol.experiment.base.section import OrAuto, Section

RobustRule: TypeAlias = Literal["trimmed_mean", "median", "krum", "clipping", "nearest_neighbours"]
ROBUST_RULES: tuple[str, ...] = get_args(RobustRule)
IS_ROBUST = f"aggregation.rule = {'|'.join(ROBUST_RULES)}"


def neighbours_needed(rule: str, tolerated: int) -> int:
    """Return the fewest neighbours with which a robust rule lets a device move from its own parameters."""
    if rule == "krum":
        return 2 * tolerated + 2
    return max(2 * tolerated, 1) if rule in ("trimmed_mean", "median") else tolerated + 1


if TYPE_CHECKING:
    MethodName = str
    CorrectionName = str
    CodecKind = str
else:
    MethodName = Literal[*(name for name in METHOD_SPECS if name != CUSTOM)]
    CorrectionName = Literal["auto", *(name for name in CORRECTION_SPECS if name != CUSTOM)]
    CodecKind = Literal[*CODEC_SPECS]


def _when_codec_reads(setting: str) -> When:
    """Return the condition that `codec.kind` is one of the codecs that read a setting."""
    kinds = codec_kinds(lambda spec: setting in spec.settings)
    return When(f"kind = {'|'.join(kinds)}")


class Codec(Section):
    """Encoding and compression of the parameters as radio packets; see `hearsay docs compression`."""

    kind: OrCustom[CodecKind] = "float32"
    """Number format of the packets. `float32` and `float16` are floating-point formats. `int8` and `fp8`
    (E4M3) quantise with unbiased stochastic rounding, with one scale per packet or per 128 values,
    respectively. `rotated` (quantisation after a random rotation), `top_k` and `random_k` (sparsification)
    use difference compression with error feedback. `sparse_signs` is the format of SparseLoCo."""
    bits: Annotated[Literal[1, 2, 4], _when_codec_reads("bits")] = 2
    """Bits per parameter."""
    share: Annotated[float, Field(ge=0.001, le=1), _when_codec_reads("share")] = 0.1
    """Fraction of the parameters that a frame carries."""
    packet_bytes: Annotated[int, Field(ge=16, le=65_536)] = 512
    """Size of a radio packet, including its checksum and scale."""
    parameters: OrCustom[Literal["all", "turns"]] = "all"
    """Parameters exchanged per round: `all`, or with `turns` a changing subset."""
    turns: Annotated[int, Field(ge=2, le=1000), When("parameters = turns")] = 4
    """Rounds in which each parameter is exchanged once."""
    in_turns: Annotated[tuple[str, ...], Field(min_length=1), When("parameters = turns")] = ("*",)
    """Name patterns of the parameters that take turns, such as `*.experts.*`. The others are in every
    frame."""
    options: Options = ()
    """Options of custom components; a file has them beside the components' names."""

    @property
    def spec(self) -> CodecSpec:
        """Its row in the table of codecs."""
        return codec_spec(self.kind)

    @property
    def has_memory(self) -> bool:
        """Whether frames carry differences to a memory."""
        return self.kind in MEMORY_KINDS

    @property
    def compresses(self) -> bool:
        """Whether frames carry compressed differences or updates, and not the parameters themselves."""
        return self.kind in COMPRESSING_KINDS


class Aggregation(Section):
    """How the devices average their parameters; see `hearsay docs methods`."""

    kind: Literal["gossip", "tree", "ring", "auto", "server", "none"] = "gossip"
    """Aggregation scheme. `gossip`: each device mixes with its neighbours. `tree`, `ring`: all-reduce of the
    exact mean. `auto`: whichever of these three needs the least energy and ends in time. `server`: FedAvg,
    with the server on device 0. `none`: no exchange, as a baseline."""
    secure: bool = False
    """Whether devices learn the parameters of others only as sums over at least three devices (secure
    aggregation). Each round then ends with the exact mean, which passes along a spanning tree of the graph,
    and waits for all devices; see `hearsay docs privacy`."""
    participation: Annotated[float, Field(gt=0, le=1), When("kind = server or policy.kind != none")] = 1.0
    """Fraction of the devices chosen per round, at least one. With `staleness_rounds` all train, and it sizes
    the server's buffer."""
    server_trains: Annotated[bool, When("kind = server")] = True
    """Whether the server's device also trains. If not, it is a base station: the other devices share all
    samples, and `participation` is a fraction of them. This also holds for edge servers."""
    relays: Annotated[int, Field(ge=0, lt=MAX_DEVICES), When("kind = gossip|none")] = 0
    """Number of devices without data in gossip, such as edge servers or drones. They are the first devices.
    They mix like the others, but never train, and stay out of scores and of the averaged model."""
    downlink: Annotated[Literal["radio", "ideal"], When("kind = server")] = "radio"
    """How the server sends its model. `radio`: over the channel, in the format of `codec.kind`. `ideal`:
    exactly, and without time, energy or a share of the band."""
    clusters: Annotated[int, Field(ge=1, le=256), When("kind = server")] = 1
    """Number of clusters of hierarchical FedAvg. The first devices are their edge servers, which `graph.kind`
    links. With `star` they average at a further server on device 0 (HierFAVG), and with any other graph by
    gossip."""
    cluster_rounds: Annotated[int, Field(ge=1, le=1000), When("clusters != 1")] = 5
    """Rounds between two averages of the edge servers."""
    epoch_rounds: Annotated[int, Field(ge=1, le=1_000_000), When("kind = tree|ring|auto")] = 10
    """Rounds after which a new schedule is planned."""
    chunks: Annotated[int, Field(ge=1, le=4096), When("kind = tree|auto")] = 8
    """Number of chunks in which the parameters are pipelined through the tree."""
    gossip_steps: Annotated[int, Field(ge=1, le=1000), When("kind != server")] = 1
    """Gossip steps per round, each an exchange followed by mixing."""
    staleness_rounds: Annotated[int, Field(ge=0, le=1000)] = 0
    """Staleness bound in rounds; 0 is synchronous. In asynchronous gossip, a device does not wait for a
    straggler whose latest parameters are at most this old. A server buffers asynchronous updates (FedBuff),
    and discards older ones."""
    overlap_steps: Annotated[int, Field(ge=0, le=1_000_000)] = 0
    """Number of local steps that a device takes while the exchange of the previous round is under way. Its
    result is applied after them. Choose about as many as an exchange lasts; 0 waits for each exchange."""
    round_deadline_air_s: Annotated[float, Field(gt=0)] = inf
    """Simulated time for which a device accepts a round's frames, from the start of its own transmission. In
    a tree or ring, a partial mean that waited for a chain of n others gets 1 + n times as long. A server
    counts from the round's start, including the clients' local steps."""
    method: OrCustom[MethodName] = "mixing"
    """Gossip algorithm. `mixing` sends the parameters, and combines them by `rule`. `gradient_tracking` also
    sends their change in the local steps. `push_sum` sends shares of the parameters and of a mass.
    `sparseloco` sends sparse updates, which all devices apply to a common model."""
    rule: Annotated[
        OrCustom[Literal["weighted_mean", RobustRule]],
        When("kind = gossip|server", "radio.kind = digital|ideal"),
    ] = "weighted_mean"
    """Rule that combines a device's parameters with its neighbours', or a server's updates. `weighted_mean`
    uses the mixing matrix. The other built-in rules are Byzantine-robust; see `hearsay docs failures`."""
    tolerated: Annotated[int, Field(ge=0, lt=MAX_DEVICES), When(IS_ROBUST)] = 1
    """Number f of Byzantine neighbours or clients that a robust rule tolerates."""
    correction: OrCustom[CorrectionName] = "auto"
    """Correction after mixing. `exact_diffusion` removes the bias of gossip under non-IID data (client
    drift). `auto` chooses it where its assumptions hold, and `none` otherwise. `quasi_global`: quasi-global
    momentum. `outer`: an outer optimiser step, as in DiLoCo, or on a server as in FedAvgM. `scaffold`:
    control variates, which need a server."""
    correction_step: Annotated[
        OrAuto[Annotated[float, Field(gt=0, le=1)]], When("correction = exact_diffusion")
    ] = "auto"
    """Step size beta of exact diffusion. `auto` is 0.5, or less if the graph, the momentum or the codec
    requires it."""
    correction_scale: Annotated[
        Literal["own", "common"], When("correction = exact_diffusion", "training.local_epochs != 0")
    ] = "own"
    """Weight of a device in the objective. `own`: proportional to its local steps, as without a correction.
    `common`: given by `training.device_weights` alone."""
    quasi_global_momentum: Annotated[float, Field(gt=0, lt=1), When("correction = quasi_global")] = 0.9
    """Momentum beta, which makes steps 1 / (1 - beta) times as long."""
    outer_momentum: Annotated[float, Field(ge=0, lt=1), When("correction = outer")] = 0.5
    """Momentum mu of the outer optimiser. The method `diloco` sets 0.9, or 0.7 with overlap."""
    outer_rate: Annotated[
        float, Field(gt=0, allow_inf_nan=False), When("correction = outer or method = sparseloco")
    ] = 0.7
    """Learning rate of the outer optimiser, which multiplies a round's update."""
    outer_nesterov: Annotated[bool, When("correction = outer", "outer_adam != true")] = False
    """Whether to use Nesterov momentum, as in DiLoCo."""
    outer_adam: Annotated[bool, When("correction = outer")] = False
    """Whether a server's outer optimiser is Adam instead of SGD, as in FedAdam. `outer_momentum` is then beta
    1, and `outer_rate` about the largest change of a parameter."""
    error_decay: Annotated[float, Field(ge=0, le=1), When("method = sparseloco")] = 0.95
    """Factor by which the unsent part of earlier updates (error feedback) decays in each round."""
    resync: Annotated[bool, When("method = sparseloco")] = True
    """Whether an exact float32 average restores the common model after devices have missed updates. On a
    digital radio, it follows only different initial models, and the death or return of a device."""
    options: Options = ()
    """Options of a custom method, rule or correction; a file has them beside its name."""
    step: Annotated[float, Field(gt=0, le=1)] = 1.0
    """Step size g of mixing in the first round: x_i += g ((W x)_i - x_i). Values below 1 damp the mixing."""
    step_decay_rounds: Annotated[float, Field(gt=0)] = inf
    """Time constant of the decay of `step`, in rounds: g_k = step / (1 + k / step_decay_rounds) ^
    step_exponent. `inf` keeps the step size constant."""
    step_exponent: Annotated[float, Field(ge=0, le=1), When("step_decay_rounds != inf")] = 0.75
    """Exponent of the decay. Above 0.5, the effect of noise of constant power vanishes; up to 1, gossip still
    reaches consensus."""
    final_average: bool = False
    """Whether a final exact average gives all living devices the same model. It travels as float32 along a
    spanning tree, and lost packets are retransmitted and charged. A server with
    `runtime.round_deadline_wall_s` always ends with it."""

    @property
    def method_spec(self) -> MethodSpec:
        """What the method sends, keeps and needs."""
        return METHOD_SPECS.get(self.method, METHOD_SPECS[CUSTOM])

    @property
    def is_peer_to_peer(self) -> bool:
        """Whether devices average their own models with each other, over the links of the graph."""
        return self.kind not in ("server", "none")

    @property
    def is_secure(self) -> bool:
        """Whether devices exchange their parameters, and only as masked sums."""
        return self.secure and self.kind != "none"

    @property
    def has_buffer(self) -> bool:
        """Whether a server buffers asynchronous updates (FedBuff)."""
        return self.kind == "server" and self.staleness_rounds > 0

    @property
    def server_skips_stragglers(self) -> bool:
        """Whether there is a server that may end a round before all its clients have."""
        return self.kind == "server" and (self.round_deadline_air_s < inf or self.staleness_rounds > 0)

    @property
    def num_servers(self) -> int:
        """Number of servers; they run on the first devices."""
        return self.clusters if self.kind == "server" else 0

    @property
    def has_ideal_downlink(self) -> bool:
        """Whether there is a server whose model reaches the clients exactly and at no cost."""
        return self.kind == "server" and self.downlink == "ideal"

    @property
    def num_relays(self) -> int:
        """`relays` where it has an effect, and otherwise 0."""
        return self.relays if self.kind in ("gossip", "none") else 0

    @property
    def num_base_stations(self) -> int:
        """Number of servers or relays without training data; they are the first devices."""
        if self.kind != "server":
            return self.num_relays
        return 0 if self.server_trains else self.num_servers

    @property
    def is_scheduled(self) -> bool:
        """Whether the coordinator issues schedules; a schedule may also be gossip."""
        return self.kind in ("tree", "ring", "auto")
