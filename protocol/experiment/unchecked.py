"""All settings of a run, before sections are checked against each other."""

from collections.abc import Collection
from math import inf
from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.limits import MAX_DEVICES, MAX_ROUNDS
from protocol.experiment.base.section import Section
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.attacks import Attack
from protocol.experiment.sections.budget import Budget
from protocol.experiment.sections.faults import Fault
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Data, Model, TaskSection, Training
from protocol.experiment.sections.policy import PolicySection
from protocol.experiment.sections.privacy import Privacy
from protocol.experiment.sections.radio import Device, Mobility, Radio
from protocol.experiment.sections.resources import Resources
from protocol.experiment.sections.runtime import Log, Runtime, Transport
from protocol.experiment.sections.theory import Theory
from protocol.experiment.sections.trace import Trace
from protocol.experiment.sections.validation import Validation

_ONLY_FOR_TRAINING = (
    "validation",
    "codec",
    "graph",
    "policy",
    "mobility",
    "trace",
    "device",
    "budget",
    "fault",
    "attack",
)


class UncheckedExperiment(Section):
    """The base class of `Experiment`, on which its checks are defined."""

    name: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")] = "experiment"
    """Name of the run, used in its folder's name: up to 64 ASCII letters, digits, dots, hyphens and
    underscores, beginning with a letter or digit."""
    seed: Annotated[int, Field(ge=0, lt=2**63)] = 1
    """Seed of all random numbers."""
    devices: Annotated[int, Field(ge=1, le=MAX_DEVICES)] = 8
    """Number of devices."""
    rounds: Annotated[int, Field(ge=0, le=MAX_ROUNDS)] = 30
    """Number of rounds, each with local steps and one aggregation. A training script's loop replaces it. 0
    only evaluates the model of `model.start_from` on each device's test set, and ignores the settings of
    training and communication."""
    folder: str = ""
    """Base folder for the relative paths of custom components. If empty, it is that of the experiment
    file."""
    recipe: tuple[str, ...] = ()
    """The choices of `hearsay init` and the dependent defaults, as `KEY=VALUE`. The list sets nothing: a
    setting that still has its listed value gives way to other settings that rule it out. Remove an entry to
    insist on that value; see `hearsay docs experiment`."""
    data: Data = Data()
    model: Model = Model()
    task: TaskSection = TaskSection()
    training: Training = Training()
    validation: Annotated[Validation, When("validation.fraction != 0")] = Validation()
    privacy: Annotated[Privacy, When("privacy.epsilon != 0 or privacy.noise_multiplier != 0")] = Privacy()
    codec: Annotated[Codec, When("aggregation.kind != none")] = Codec()
    aggregation: Annotated[Aggregation, When("aggregation.kind != none")] = Aggregation()
    graph: Annotated[Graph, When("aggregation.kind != none")] = Graph()
    radio: Annotated[Radio, When("radio.kind != ideal")] = Radio()
    policy: Annotated[PolicySection, When("aggregation.kind != none")] = PolicySection()
    mobility: Annotated[Mobility, When("mobility.kind = random_waypoint")] = Mobility()
    trace: Annotated[Trace, When("graph.kind = trace|contacts or mobility.kind = trace")] = Trace()
    device: Device = Device()
    budget: Budget = Budget()
    theory: Annotated[Theory, When("training.local_steps = adaptive", "training.step_rule = bound")] = (
        Theory()
    )
    transport: Transport = Transport()
    runtime: Runtime = Runtime()
    resources: Resources = Resources()
    log: Log = Log()
    fault: tuple[Fault, ...] = ()
    """Each fault is a table `[[fault]]`."""
    attack: tuple[Attack, ...] = ()
    """Each attack is a table `[[attack]]`."""

    def model_post_init(self, _context: object, /) -> None:
        """Give scripts an open end, and an evaluation no exchange, before settings are checked together."""
        if self.has_script:
            self.__dict__.update(rounds=MAX_ROUNDS)  # the model is frozen
        elif self.is_evaluation:
            self.__dict__.update(
                {name: type(self).model_fields[name].default for name in _ONLY_FOR_TRAINING},
                training=Training(batch_size=self.training.batch_size),  # a trial step must fit into memory
                aggregation=Aggregation(kind="none"),
                radio=Radio(),
                runtime=self.runtime.model_copy(update={"checkpoint_every": 0, "clock": "wall"}),
            )

    @property
    def is_evaluation(self) -> bool:
        """Whether the run only scores the model of `model.start_from`."""
        return self.rounds == 0

    @property
    def planned_rounds(self) -> int | None:
        """Number of rounds; None if the loops of scripts end the run."""
        return None if self.has_script else self.rounds

    @property
    def has_script(self) -> bool:
        """Whether each device is the user's own script, whose loop ends the run."""
        return self.training.loop == "script"

    @property
    def has_collective_calls(self) -> bool:
        """Whether devices may compute a mean over all of them between two rounds."""
        at_end = self.has_final_average or self.hands_out_final_model
        return at_end or self.has_script or self.validation.is_on or self.aggregation.is_secure

    @property
    def has_own_test_mix(self) -> bool:
        """Whether each device is tested on a part of the shared test set with its own class distribution."""
        data = self.data
        may_have_classes = self.task.kind == "classification" or is_custom(self.task.kind)
        if self.has_site_data or data.partition == "groups" or not may_have_classes:
            return False
        return data.test_mix == "own" or (data.test_mix == "auto" and bool(self.model.local))

    @property
    def scores_clients_centrally(self) -> bool:
        """Whether servers have the model of each client, and so can score it on common data."""
        return bool(self.data.clients) or (self.aggregation.num_servers > 0 and not self.model.local)

    @property
    def hands_out_final_model(self) -> bool:
        """Whether clients that score themselves get the server's last model, since they may lack it."""
        aggregation, data = self.aggregation, self.data
        if not aggregation.num_servers or aggregation.is_secure or self.has_script or self.has_final_average:
            return False
        is_lossless = self.radio.kind == "ideal" and self.codec.kind == "float32"
        is_exact = is_lossless or aggregation.has_ideal_downlink
        selects = aggregation.participation < 1 or self.has_decisions
        skips = aggregation.server_skips_stragglers or aggregation.has_buffer
        may_have_own_tests = data.has_own_test_files or (is_custom(data.kind) and not data.clients)
        return (selects or skips or not is_exact) and (may_have_own_tests or bool(self.model.local))

    @property
    def has_server_deadline(self) -> bool:
        """Whether a server ends its rounds by `runtime.round_deadline_wall_s`."""
        return self.aggregation.kind == "server" and self.runtime.round_deadline_wall_s < inf

    @property
    def has_final_average(self) -> bool:
        """Whether an exact average ends the run; without one, a server's stragglers would lack its model."""
        return self.aggregation.final_average or self.has_server_deadline

    @property
    def overlap_steps(self) -> int:
        """Number of local steps during an exchange; 0 if devices wait for it, or if there is none."""
        return 0 if self.aggregation.kind == "none" else self.aggregation.overlap_steps

    @property
    def has_verdict(self) -> bool:
        """Whether each device compares the common model with training alone."""
        has_others = self.aggregation.kind != "none" and self.devices > 1
        return self.validation.is_on and self.validation.verdict and has_others

    @property
    def has_final_rounds(self) -> bool:
        """Whether the models learn their validation and test rows after they have been scored."""
        return self.validation.is_on and self.validation.final_rounds > 0 and not self.is_evaluation

    @property
    def scales_labels(self) -> bool:
        """Whether model and loss use the mean and the standard deviation of the labels."""
        is_asked = self.model.kind == "mlp" and self.model.scale_labels and self.data.kind == "table"
        can_scale = self.model.kind == "tabular" or is_asked
        return can_scale and self.task.kind == "regression" and self.data.standardise

    @property
    def hides_statistics(self) -> bool:
        """Whether only numbers of rows, shapes and class names leave a device, as an epsilon requires."""
        privacy = self.privacy
        return privacy.is_on and privacy.secret and privacy.statistics == "local" and self.data.is_users

    @property
    def caps_loss(self) -> bool:
        """Whether the validation loss is capped; a custom task keeps its own."""
        return self.validation.cap_loss and self.task.kind in ("classification", "multilabel")

    @property
    def recipe_keys(self) -> tuple[str, ...]:
        """The settings whose values `hearsay init` or a rule chose."""
        return tuple(entry.partition("=")[0] for entry in self.recipe)

    @property
    def has_site_data(self) -> bool:
        """Whether each device is known to bring its own data, so that devices are not interchangeable."""
        return self.has_script or is_per_device(self.data.file)

    @property
    def classifies(self) -> bool:
        """Whether the metrics are those of the built-in classification task."""
        return self.task.kind == "classification" and not self.has_script

    @property
    def evaluates_many_models(self) -> bool:
        """Whether Hearsay evaluates during the run, and no server has the one model that counts."""
        return self.training.evaluate_every > 0 and not (self.has_script or self.aggregation.num_servers)

    @property
    def is_correction_open(self) -> bool:
        """Whether the correction depends on an optimiser that only the started devices know."""
        return self.has_script and self.aggregation.correction == "auto"

    @property
    def start_devices(self) -> int:
        """Number of devices that must be ready before the first round."""
        return self.runtime.start_devices or self.devices

    def can_start_with(self, devices: Collection[int]) -> bool:
        """Say whether these devices are enough to start the run, and include its servers."""
        servers = range(self.aggregation.num_servers)
        return len(devices) >= self.start_devices and all(server in devices for server in servers)

    @property
    def has_late_devices(self) -> bool:
        """Whether devices may join after the first round."""
        return self.start_devices < self.devices

    @property
    def checkpoint_every(self) -> int | Literal["auto"]:
        """`runtime.checkpoint_every`; with privacy `auto` is 1, since a repeated round costs twice."""
        every = self.runtime.checkpoint_every
        return 1 if every == "auto" and self.privacy.is_on else every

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
    def pretrained_network(self) -> Model | None:
        """The network that transformers loads, as the model or as its encoder."""
        return self.model if self.model.is_pretrained else self.data.pretrained_encoder

    @property
    def pretrained_classifier(self) -> Model | None:
        """The model, if it is a pretrained one whose images or tokens the data have to provide."""
        return self.model if self.model.is_pretrained and not self.has_language_model else None

    @property
    def devices_leave(self) -> bool:
        """Whether the settings say that devices enter and leave as a trace of positions has them."""
        return self.mobility.kind == "trace" and self.trace.presence == "recorded"

    @property
    def has_decisions(self) -> bool:
        """Whether each round begins with a decision on who trains and sends: by a policy or by batteries."""
        return self.policy.is_active or self.budget.recharges

    @property
    def has_step_policy(self) -> bool:
        """Whether a policy decides on a tree or a ring, where it sets the local work but no transmission."""
        return is_custom(self.policy.kind) and self.aggregation.is_scheduled

    @property
    def announces_steps(self) -> bool:
        """Whether local steps are chosen one round ahead, and frames carry `DeviceStats` with their mean."""
        if not self.has_step_policy:
            return self.training.is_adaptive
        # Under a time budget, devices must tell an exchange from the wait before it, which the policy varies.
        has_deadline = not {"seconds", "run_seconds"}.isdisjoint(self.budget.limited)
        return self.training.is_adaptive or self.training.averaging == "normalised" or has_deadline

    @property
    def may_decide_privately(self) -> bool:
        """Whether decisions may depend on values that only a device itself knows."""
        return is_custom(self.policy.kind) or self.budget.recharges

    @property
    def has_uneven_weights(self) -> bool:
        """Whether devices use uniform mixing weights on an undirected graph whose degrees may differ."""
        graph = self.graph
        is_even = (graph.is_regular and not self.devices_leave) or graph.kind == "random_pairs"
        is_uneven = graph.weights == "uniform" and not (is_even or graph.is_directed or self.devices <= 2)
        return is_uneven and self.aggregation.is_peer_to_peer

    @property
    def has_one_way_weights(self) -> bool:
        """Whether the two directions of a link may have different mixing weights."""
        return self.graph.is_directed or self.has_uneven_weights

    @property
    def links_change(self) -> bool:
        """Whether neighbours may depend on the round; protocol/topology/ then has them."""
        changes = self.graph.has_edges_by_round or self.graph.sleep_share > 0 or self.devices_leave
        changes |= self.has_one_way_weights  # only the rows of a round can hold them
        changes |= self.has_decisions and not self.has_step_policy
        return changes and self.aggregation.is_peer_to_peer

    @property
    def has_plain_messages(self) -> bool:
        """Whether a frame has the parameters and depends on no other, as the theory and trees assume."""
        return self.aggregation.method == "mixing" and not self.codec.has_memory
