"""Model of an experiment: all settings of a run, in frozen sections that refuse invalid values.

Names of quantities end in their unit. Settings are checked against each other when an Experiment is built, so
every Experiment can be planned.
"""

from collections.abc import Iterator
from math import inf, isfinite, sqrt
from typing import Annotated, Literal

from pydantic import Field, Tag

from protocol.experiment.budget import Budget
from protocol.experiment.faults import Fault
from protocol.experiment.learning import Data, Model, TaskSection, Training
from protocol.experiment.own_part import BUILT_IN, BY_COLON, Options, OwnPart, is_own
from protocol.experiment.per_device import PerDevice
from protocol.experiment.radio import Device, Mobility, Radio
from protocol.experiment.resources import Resources
from protocol.experiment.section import NUMBER_OR_WORD, Section
from protocol.experiment.theory import Theory

CodecKind = Literal["float32", "float16", "int8", "fp8"]
GraphKind = Literal[
    "ring", "torus", "complete", "star", "erdos_renyi", "watts_strogatz", "geometric", "expander", "edges"
]

MAX_CROSSINGS = 1000
"""Maximum number of times that a device may cross the area between two rounds."""

MAX_DEVICES = 16_384
"""Largest number of devices in a run."""
MAX_PAIRED_DEVICES = 4096
"""Largest number of devices for what needs a matrix with all pairs of them."""


class Codec(Section):
    """Encoding of a parameter vector as radio packets."""

    kind: Annotated[Annotated[CodecKind, BUILT_IN] | OwnPart, BY_COLON] = "float32"
    """Number format of the packets. int8 and fp8 (E4M3) round stochastically (unbiased), with one scale per
    packet or for 128 numbers. Or an 8-bit format of your own."""
    packet_bytes: Annotated[int, Field(ge=16, le=65_536)] = 512
    """Size of a radio packet, checksum and scale included."""
    parameters: Annotated[Annotated[Literal["all", "turns"], BUILT_IN] | OwnPart, BY_COLON] = "all"
    """Parameters that are exchanged in a round. `turns`: a part of them, and another part in the next round.
    Or a function of your own that chooses them."""
    turns: Annotated[int, Field(ge=2, le=1000)] = 4
    """With `turns`: rounds in which each parameter is exchanged once."""
    in_turns: Annotated[tuple[str, ...], Field(min_length=1)] = ("*",)
    """With `turns`: names of parameters that take turns, as in `*.experts.*`; others are in every frame."""
    options: Options = ()
    """Options of own parts; a file has them beside their names."""


class Aggregation(Section):
    """Averaging of the parameters that devices have trained."""

    kind: Literal["gossip", "tree", "ring", "auto", "none"] = "gossip"
    """`gossip`: mix with the neighbours. `tree`, `ring`: exact mean along a tree or a ring. `auto`: the one
    of these with the least energy that ends in time. `none`: no exchange (a baseline)."""
    epoch_rounds: Annotated[int, Field(ge=1, le=1_000_000)] = 10
    """With `tree`, `ring` and `auto`: rounds per epoch; each epoch has a new schedule."""
    chunks: Annotated[int, Field(ge=1, le=4096)] = 8
    """With `tree`: number of chunks of the parameters, which are pipelined up and down the tree."""
    gossip_steps: Annotated[int, Field(ge=1, le=1000)] = 1
    """Gossip steps per round: exchanges with the neighbours, each followed by mixing."""
    staleness_rounds: Annotated[int, Field(ge=0, le=1000)] = 0
    """With `gossip`: largest age in rounds of a neighbour's latest parameters at which a device continues
    without waiting for newer ones. 0: all devices wait for their neighbours in every round."""
    round_deadline_air_s: Annotated[float, Field(gt=0)] = inf
    """Modelled seconds in which a device accepts frames of the round, from the start of its own transmission.
    With `tree` and `ring` a partial mean that waited for n others in a row has 1 + n times as long."""
    rule: Annotated[Annotated[Literal["weighted_mean"], BUILT_IN] | OwnPart, BY_COLON] = "weighted_mean"
    """Rule by which gossip combines a device's parameters with its neighbours': the mean with the weights of
    the mixing matrix, or a function of your own, which sees each neighbour's parameters."""
    correction: Annotated[
        Annotated[Literal["auto", "none", "exact_diffusion"], BUILT_IN] | OwnPart, BY_COLON
    ] = "auto"
    """Correction after mixing. `exact_diffusion` removes the error that uneven data leave in gossip. `auto`:
    `exact_diffusion` where it holds (see docs/aggregation.md), else `none`. Or a function of your own."""
    options: Options = ()
    """Options of an own rule or correction; a file has them beside its name."""
    step: Annotated[float, Field(gt=0, le=1)] = 1.0
    """Step size g of mixing in the first round: x_i += g ((W x)_i - x_i); 1: undamped."""
    step_decay_rounds: Annotated[float, Field(gt=0)] = inf
    """Time constant of the step size's decay in rounds: g_k = step / (1 + k / step_decay_rounds) ^
    step_exponent."""
    step_exponent: Annotated[float, Field(ge=0, le=1)] = 0.75
    """Exponent of the step size's decay. Above 0.5 the effect of noise of constant power vanishes; up to 1
    gossip still reaches consensus."""

    @property
    def is_scheduled(self) -> bool:
        """Whether the coordinator issues schedules; a schedule may also be gossip."""
        return self.kind in ("tree", "ring", "auto")


class Graph(Section):
    """Communication graph, and positions of the devices."""

    kind: Annotated[Annotated[GraphKind, BUILT_IN] | OwnPart, BY_COLON] = "ring"
    """Type of graph, or a function of your own."""
    area_m: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 100.0
    """Side of the square in which devices are placed at random."""
    radius_m: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 60.0
    """With `geometric`: largest distance between neighbours."""
    probability: Annotated[float, Field(gt=0, le=1)] = 0.3
    """With `erdos_renyi`: probability of each edge; with `watts_strogatz`: probability of rewiring each
    edge."""
    degree: Annotated[int, Field(ge=2)] = 4
    """With `watts_strogatz` and `expander`: neighbours per device."""
    rows: Annotated[int, Field(ge=0)] = 0
    """With `torus`: number of rows; 0: as square as possible."""
    file: str = ""
    """With `edges`: text file with one edge per line, as two device numbers in either order."""
    weights: Literal["metropolis", "max_degree", "uniform"] = "metropolis"
    """Rule for the weights of the mixing matrix; `uniform` needs a regular graph."""
    options: Options = ()
    """Options of an own graph; a file has them beside `kind`."""


class Transport(Section):
    """Transport of frames between devices on the host's network."""

    kind: Literal["zmq", "memory", "gloo", "nccl"] = "zmq"
    """`zmq`: ZeroMQ over TCP, one process per device. `memory`: devices are threads of one process. `gloo`,
    `nccl`: torch.distributed, one rank per device, in lockstep; `nccl` needs one GPU per device."""
    shared_memory: bool = True
    """With `zmq`: whether devices of one host and user read large payloads in shared memory, which is faster
    than TCP. The results are the same."""
    queue_bytes: Annotated[int, Field(ge=65_536, le=2**40)] = 32 * 2**20
    """Size of the queue at each end of a link; it always holds at least four frames, and four for each round
    of `aggregation.staleness_rounds`."""

    @property
    def in_step(self) -> bool:
        """Whether devices run in lockstep, so that none can continue without the others."""
        return self.kind in ("gloo", "nccl")


class Runtime(Section):
    """The host that runs the devices: timeouts, threads and clock."""

    liveness_wall_s: Annotated[float, Field(gt=0, le=86_400)] = 30.0
    """Liveness timeout: after this silence on the host's clock a device stops waiting for a neighbour. After
    twice this the neighbour is lost."""
    coordinator_grace_s: Annotated[float, Field(ge=0)] = inf
    """Host seconds that a device continues without the coordinator; inf: to the end of the run. Before the
    first round these are at most 5."""
    join_wall_s: Annotated[float, Field(gt=0, le=86_400)] = 120.0
    """Deadline of the start, in host seconds: all devices must be ready by then."""
    restarts: Annotated[int, Field(ge=0, le=1_000_000)] = 3
    """How often the process of a device that died is started again, after a growing pause."""
    checkpoint_every: Annotated[
        Annotated[int, Field(ge=0, le=10_000_000), Tag("number")] | Annotated[Literal["auto"], Tag("word")],
        NUMBER_OR_WORD,
    ] = "auto"
    """Rounds between two checkpoints, from which `hearsay resume` continues an interrupted run; 0: none.
    `auto`: none in the first 10 seconds, and so few later that they take at most 2 % of the time."""
    torch_threads: Annotated[int, Field(ge=1, le=1024)] = 1
    """Threads that torch uses in each device."""
    clock: Literal["virtual", "paced", "wall"] = "virtual"
    """`virtual`: modelled seconds pass without waiting. `paced`: devices wait for them on the host's clock.
    `wall`: no modelled time (for benchmarks)."""
    time_scale: Annotated[float, Field(gt=0, le=1e6)] = 1.0
    """With `clock = "paced"`: host seconds per modelled second."""
    deadline_slack_wall_s: Annotated[float, Field(gt=0, le=60)] = 0.02
    """With `clock = "paced"`: host seconds by which a deadline may be exceeded before it counts as missed."""


class Log(Section):
    """The event log, and other receivers of the metrics."""

    roll_bytes: Annotated[int, Field(ge=4096, le=2**40)] = 2**26
    """Size at which `events.jsonl` is closed, compressed and begun anew."""
    keep_every: Annotated[int, Field(ge=1, le=10_000_000)] = 1
    """Closed parts of the log keep one of so many rounds. Loss, metrics and consensus distance of the others
    are lost; their energy, time and packets remain as sums."""
    sinks: tuple[
        Annotated[Annotated[Literal["tensorboard", "wandb", "trackio"], BUILT_IN] | OwnPart, BY_COLON], ...
    ] = ()
    """TensorBoard, Weights & Biases, Trackio, or functions of your own; they get the metrics while the run
    continues."""
    options: Options = ()
    """Options of own sinks; a file has them beside `sinks`."""


class Experiment(Section):
    """All settings of one run."""

    name: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")] = "experiment"
    """Name of the run, which becomes part of the name of its folder."""
    seed: Annotated[int, Field(ge=0, lt=2**63)] = 1
    """Seed of all random streams."""
    devices: Annotated[int, Field(ge=1, le=MAX_DEVICES)] = 8
    """Number of devices."""
    rounds: Annotated[int, Field(ge=1, le=10_000_000)] = 30
    """Number of rounds."""
    folder: str = ""
    """Working folder of own parts: relative file names in them start here. Empty: the folder of the
    experiment file."""
    data: Data = Data()
    model: Model = Model()
    task: TaskSection = TaskSection()
    training: Training = Training()
    codec: Codec = Codec()
    aggregation: Aggregation = Aggregation()
    graph: Graph = Graph()
    radio: Radio = Radio()
    mobility: Mobility = Mobility()
    device: Device = Device()
    budget: Budget = Budget()
    theory: Theory = Theory()
    transport: Transport = Transport()
    runtime: Runtime = Runtime()
    resources: Resources = Resources()
    log: Log = Log()
    fault: tuple[Fault, ...] = ()
    """Planned faults, each in a table `[[fault]]`."""

    @property
    def may_use_gpus(self) -> bool:
        """Whether models may be on GPUs; `auto` uses none if processor time is measured."""
        gpus = self.resources.gpus
        return gpus != "none" and not (gpus == "auto" and self.device.compute == "measured")

    @property
    def has_language_model(self) -> bool:
        """Whether the model predicts the next byte of a text."""
        return self.model.kind == "deepseek" or self.task.kind == "language" or self.task.has_problems

    @property
    def correction(self) -> str:
        """The correction after mixing: `none`, `exact_diffusion` or an own part, but not `auto`."""
        kind = self.aggregation.correction
        if kind == "auto":
            return "none" if self._why_not_exact() else "exact_diffusion"
        return kind

    def _why_not_exact(self) -> str:
        """Return the setting with which exact diffusion does not hold; empty if it does.

        Its biases must sum to zero: both ends of a link have to change alike, and all devices must stay. And
        it diverges if a parameter is exchanged much less often than others, which own code may choose.
        """
        aggregation, radio, training = self.aggregation, self.radio, self.training
        one_sided = radio.kind == "digital" and not radio.symmetric
        failing = {
            f"aggregation.kind = {aggregation.kind}": aggregation.kind != "gossip",
            f"aggregation.staleness_rounds = {aggregation.staleness_rounds}": aggregation.staleness_rounds
            > 0,
            f"aggregation.rule = {aggregation.rule}": aggregation.rule != "weighted_mean",
            f"aggregation.round_deadline_air_s = {aggregation.round_deadline_air_s:g}": radio.kind == "ideal"
            and isfinite(aggregation.round_deadline_air_s),  # without ACKs, only one end drops a late frame
            f"codec.parameters = {self.codec.parameters}": is_own(self.codec.parameters),
            "radio.kind = analog": radio.kind == "analog",
            "radio.symmetric = false": one_sided,
            "radio.bad_packets = accept": radio.kind == "digital" and radio.bad_packets == "accept",
            f"training.optimiser = {training.optimiser}": training.optimiser != "sgd",
            f"training.schedule = {training.schedule}": not training.has_constant_rate,
            f"training.local_steps = {training.local_steps}": training.local_steps in (0, "adaptive"),
            "training.device_weights = samples": training.device_weights == "samples",
            **{f"budget.{limit}": True for limit in self.budget.limited},
        }
        return next((setting for setting, is_so in failing.items() if is_so), "")

    def _conflicts(self) -> Iterator[str]:
        graph, n = self.graph, self.devices
        if graph.kind == "torus":
            rows = torus_rows(n, graph.rows)
            if rows < 2 or n % rows:
                yield (
                    f"graph.kind = torus: {n} devices do not fill a grid of two rows or more; "
                    f"change graph.rows or devices"
                )
        if graph.kind in ("watts_strogatz", "expander") and graph.degree >= n:
            yield f"graph.degree = {graph.degree}: must be below the {n} devices"
        elif graph.kind == "watts_strogatz" and graph.degree % 2:
            yield (
                f"graph.degree = {graph.degree}: must be even for graph.kind = watts_strogatz; use "
                f"{graph.degree - 1} or {graph.degree + 1}"
            )
        elif graph.kind == "expander" and graph.degree * n % 2:
            yield (
                f"graph.degree = {graph.degree}: no regular graph of {n} devices has an odd degree; "
                f"use an even degree or an even number of devices"
            )
        if graph.kind == "edges" and not graph.file:
            yield "graph.kind = edges: needs graph.file"
        if graph.kind == "star" and graph.weights == "uniform" and n > 2:
            yield (
                "graph.weights = uniform: needs a regular graph, and a star graph is not regular; "
                "use metropolis"
            )
        if n > MAX_PAIRED_DEVICES:
            yield from self._check_pairs()
        yield from self._check_model()
        yield from self._check_table()
        yield from self._check_task()
        if self.data.kind == "synthetic" and self.data.num_samples < 2 * self.data.num_classes:
            yield (
                f"data.num_samples = {self.data.num_samples}: must be at least "
                f"{2 * self.data.num_classes}, two for each of {self.data.num_classes} classes"
            )
        yield from self._check_list_lengths()
        yield from self._check_radio()
        yield from self._check_clock()
        yield from self._check_budget()
        yield from self._check_adaptive_steps()
        if self.aggregation.correction == "exact_diffusion" and (setting := self._why_not_exact()):
            yield f"aggregation.correction = exact_diffusion: does not hold with {setting}; use none"
        yield from self._check_staleness()
        yield from self._check_lockstep()
        yield from self._check_gpus()
        yield from self._check_faults()

    def _check_pairs(self) -> Iterator[str]:
        """Refuse settings that need a matrix with all pairs of devices."""
        most = f"at most {MAX_PAIRED_DEVICES:,} devices, since it looks at all pairs of them"
        radio = self.radio
        if self.aggregation.is_scheduled:
            yield f"aggregation.kind = {self.aggregation.kind}: {most}; use gossip"
        if self.graph.kind in ("expander", "complete"):
            yield f"graph.kind = {self.graph.kind}: {most}; use watts_strogatz"
        if radio.kind == "analog":
            yield f"radio.kind = analog: {most}; use digital"
        elif radio.kind == "digital" and radio.snr == "geometry" and radio.interference != "none":
            yield f"radio.interference = {radio.interference}: {most}; use none"

    def _check_faults(self) -> Iterator[str]:
        transport = self.transport
        for fault in self.fault:
            highest = max((*fault.devices, *fault.neighbours))
            if highest >= self.devices:
                yield f"fault.devices = {highest}: the last device is {self.devices - 1}"
            if fault.round >= self.rounds:
                yield f"fault.round = {fault.round}: the last round is {self.rounds - 1}"
            if transport.kind == "memory" and fault.kind in ("kill", "pause"):
                yield f"fault.kind = {fault.kind}: hits all devices with transport.kind = memory; use zmq"
            if transport.in_step and fault.kind in ("mute", "partition", "corrupt"):
                yield f"fault.kind = {fault.kind}: transport.kind = {transport.kind} loses no frames; use zmq"

    def _check_gpus(self) -> Iterator[str]:
        resources, nccl = self.resources, self.transport.kind == "nccl"
        measured = self.device.compute == "measured"
        gpus = resources.gpus if isinstance(resources.gpus, str) else list(resources.gpus)
        if isinstance(resources.gpus, tuple) and len(set(resources.gpus)) < len(resources.gpus):
            yield f"resources.gpus = {gpus}: lists a GPU twice; list each once"
        if measured and (nccl or gpus not in ("auto", "none")):
            where = "transport.kind = nccl" if nccl else f"resources.gpus = {gpus}"
            yield (
                f"device.compute = measured: measures processor time, but with {where} a GPU computes; set "
                f"device.compute = modelled"
            )
        if nccl and (gpus == "none" or resources.devices_per_gpu > 1):
            setting = (
                "resources.gpus = none"
                if gpus == "none"
                else f"resources.devices_per_gpu = {resources.devices_per_gpu}"
            )
            yield (
                f"transport.kind = nccl: needs one GPU per device, which is incompatible with "
                f"{setting}; use zmq or gloo"
            )

    def _check_lockstep(self) -> Iterator[str]:
        aggregation = self.aggregation
        if not self.transport.in_step:
            return
        contradictions = {
            f"aggregation.kind = {aggregation.kind}": aggregation.is_scheduled,
            f"aggregation.staleness_rounds = {aggregation.staleness_rounds}": aggregation.staleness_rounds
            > 0,
            **{f"budget.{limit}": True for limit in self.budget.limited},
        }
        for setting, is_so in contradictions.items():
            if is_so:
                yield (
                    f"transport.kind = {self.transport.kind}: devices run in lockstep, which is "
                    f"incompatible with {setting}; use zmq"
                )

    def _check_adaptive_steps(self) -> Iterator[str]:
        training, device = self.training, self.device
        if device.frequency == "deadline" and not {"seconds", "run_seconds"} & set(self.budget.limited):
            yield ("device.frequency = deadline: needs a deadline; set budget.seconds or budget.run_seconds")
        if not training.is_adaptive:
            return
        if self.radio.kind == "analog":
            yield (
                "training.local_steps = adaptive: analog frames cannot announce local steps; "
                "use radio.kind = digital, or set a number"
            )
        if self.runtime.clock == "wall":
            yield (
                "training.local_steps = adaptive: needs modelled joules and seconds, and runtime.clock = "
                "wall has none; use virtual or paced"
            )
        if not self.budget.limited and self.theory.constants is None:
            yield (
                "training.local_steps = adaptive: needs a limit; set a [budget], or all of "
                "theory.smoothness, gradient_variance, heterogeneity and initial_gap"
            )
        if training.optimiser != "sgd" and training.averaging == "normalised":
            yield (
                f"training.averaging = normalised: divides by the number of SGD steps, and "
                f"training.optimiser = {training.optimiser}; use plain"
            )

    def _check_staleness(self) -> Iterator[str]:
        aggregation, radio = self.aggregation, self.radio
        if not aggregation.staleness_rounds:
            return
        digital, deadline_s = radio.kind == "digital", aggregation.round_deadline_air_s
        contradictions = {
            f"aggregation.kind = {aggregation.kind} (use gossip)": aggregation.is_scheduled,
            f"aggregation.gossip_steps = {aggregation.gossip_steps} (use 1)": aggregation.gossip_steps > 1,
            f"aggregation.round_deadline_air_s = {deadline_s:g} (leave it out)": isfinite(deadline_s),
            "radio.kind = analog (use digital)": radio.kind == "analog",
            "radio.symmetric = true (use false)": digital and radio.symmetric,
            f"radio.arq = {radio.arq} (use none)": digital and radio.arq != "none",
            "radio.bad_packets = accept (use erase)": digital and radio.bad_packets == "accept",
            "training.local_steps = adaptive (set a number)": self.training.is_adaptive,
        }
        for setting, is_so in contradictions.items():
            if is_so:
                yield (
                    f"aggregation.staleness_rounds = {aggregation.staleness_rounds}: mixes frames of "
                    f"different rounds, which is incompatible with {setting}"
                )

    def _check_list_lengths(self) -> Iterator[str]:
        per_device: dict[str, PerDevice] = {
            "device.cpu_hz": self.device.cpu_hz,
            "device.cycles_per_sample": self.device.cycles_per_sample,
            "device.switched_capacitance": self.device.switched_capacitance,
            "radio.tx_power_dbm": self.radio.tx_power_dbm,
            "budget.joules": self.budget.joules,
            "budget.seconds": self.budget.seconds,
        }
        for key, quantity in per_device.items():
            if isinstance(quantity, tuple) and len(quantity) != self.devices:
                yield (
                    f"{key}: lists {len(quantity)} numbers for {self.devices} devices; expected one for each"
                )

    def _check_model(self) -> Iterator[str]:
        model, side = self.model, self.data.image_side
        if self.data.kind == "synthetic" and model.kind in ("cnn", "resnet20", "vit"):
            yield (f"model.kind = {model.kind}: synthetic samples are not images; use model.kind = mlp")
        if model.kind == "vit" and side is not None and side % model.patch_size:
            yield (f"model.patch_size = {model.patch_size}: must divide the side of an image, {side} pixels")
        if model.kind == "vit" and model.width % model.heads:
            yield f"model.heads = {model.heads}: must divide model.width = {model.width}"
        quadratic = {
            "data.kind": self.data.kind == "quadratic",
            "model.kind": model.kind == "vector",
            "task.kind": self.task.kind == "quadratic",
        }
        if any(quadratic.values()) and not all(quadratic.values()):
            yield (
                "data.kind = quadratic, model.kind = vector, task.kind = quadratic: belong together; set "
                f"{' and '.join(key for key, is_so in quadratic.items() if not is_so)}, too"
            )
        if self.training.optimiser == "adamw" and self.training.momentum:
            yield (
                f"training.momentum = {self.training.momentum:g}: applies to sgd only; with "
                f"training.optimiser = adamw set training.adamw_betas"
            )

    def _check_task(self) -> Iterator[str]:
        if self.task.kind == "distillation" and not self.task.teacher:
            yield "task.kind = distillation: needs task.teacher, the folder of a run that solves problems"
        if self.task.has_problems and self.data.kind not in ("sums", "table") and not is_own(self.data.kind):
            yield (
                f"task.kind = {self.task.kind}: needs problems, and data.kind = {self.data.kind} has none; "
                f"use sums, or a function of your own"
            )

    def _check_table(self) -> Iterator[str]:
        data = self.data
        if data.kind != "table":
            return
        if not data.file:
            yield "data.kind = table: needs data.file, a CSV or npz file"
        if data.partition == "groups" and not data.group:
            yield "data.partition = groups: needs data.group, the column with the group of each sample"
        if data.ignore and data.file.endswith(".npz"):
            yield "data.ignore: leaves out columns of a CSV; of an npz file only the array x is used"

    def _check_radio(self) -> Iterator[str]:
        if self.radio.kind == "analog" and self.aggregation.is_scheduled:
            yield (
                f"aggregation.kind = {self.aggregation.kind}: needs packets, and radio.kind = analog has "
                f"none; use gossip"
            )
        if self.radio.kind == "analog" and self.codec.kind != "float32":
            yield (f"codec.kind = {self.codec.kind}: an analog radio sends uncoded numbers; use float32")
        if self.codec.parameters != "all" and self.aggregation.staleness_rounds:
            yield (
                "codec.parameters: frames of other rounds have other parameters; use all, or "
                "aggregation.staleness_rounds = 0"
            )
        if self.codec.parameters != "all" and (self.radio.kind, self.radio.analog.payload) == (
            "analog",
            "differences",
        ):
            yield (
                "codec.parameters: differences are relative to the frame before, which has other parameters; "
                "use all, or radio.analog.payload = models"
            )
        if self.mobility.kind != "none" and self.radio.snr != "geometry":
            yield (
                f"mobility.kind = {self.mobility.kind}: needs SNRs from positions, and radio.snr = "
                f"{self.radio.snr}; set radio.snr = geometry"
            )
        if self.mobility.kind != "none" and self.radio.interference == "add":
            yield (
                f"radio.interference = add: needs fixed positions, and mobility.kind = {self.mobility.kind}; "
                f"use avoid (a slot for each device) or none"
            )
        walked_m = self.mobility.speed_max_m_s * self.mobility.round_s
        if self.mobility.kind != "none" and walked_m > MAX_CROSSINGS * self.graph.area_m:
            yield (
                f"mobility.round_s = {self.mobility.round_s:g}: devices of up to "
                f"{self.mobility.speed_max_m_s:g} m/s would cross an area of {self.graph.area_m:g} m more "
                f"than {MAX_CROSSINGS:,} times between two rounds; lower it"
            )

    def _check_clock(self) -> Iterator[str]:
        clock = self.runtime.clock
        if clock == "wall" and isfinite(self.aggregation.round_deadline_air_s):
            yield (
                "runtime.clock = wall: has no modelled time, which aggregation.round_deadline_air_s "
                "needs; use virtual or paced"
            )
        if clock == "paced" and self.transport.kind == "memory":
            yield (
                "runtime.clock = paced: with transport.kind = memory devices share one interpreter and "
                "delay each other; use zmq"
            )
        if self.device.compute == "measured" and self.runtime.torch_threads > 1:
            yield (
                "device.compute = measured: measures the processor time of one thread; "
                "set runtime.torch_threads = 1"
            )

    def _check_budget(self) -> Iterator[str]:
        if not self.budget.limited:
            return
        key = f"budget.{self.budget.limited[0]}"
        if self.training.calibration_rounds:
            yield (
                f"training.calibration_rounds = {self.training.calibration_rounds}: their cost is not "
                f"planned, so {key} might be exceeded; remove one of them, or use hearsay plan --calibrate"
            )
        if self.runtime.clock == "wall":
            yield (
                f"{key}: limits modelled seconds or joules, and runtime.clock = wall has none; "
                f"use virtual or paced"
            )
        if self.device.compute == "measured":
            yield f"{key}: needs the cost of computing in advance; set device.compute = modelled"


def torus_rows(num_devices: int, rows: int) -> int:
    """Return the rows of a torus: the given number, or for 0 the largest divisor up to sqrt(num_devices)."""
    if rows:
        return rows
    return max(d for d in range(1, int(sqrt(num_devices)) + 1) if num_devices % d == 0)
