"""Creates the averager of a device. Only this module of its package reads the experiment."""

from functools import partial
from typing import cast

from node.aggregation.aggregator import Aggregator
from node.aggregation.collective.calls import Collective
from node.aggregation.collective.reduction import Reducer
from node.aggregation.correction import Corrector, create_corrector
from node.aggregation.create import OnConnected, create_aggregator
from node.aggregation.exchanged_part import ExchangedPart
from node.aggregation.gossip.gossip import Gossip
from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.sparse_loco import SparseLoCo
from node.aggregation.secure.aggregator import ROUND_CALL, SumTerms
from node.aggregation.server.scaffold import create_scaffold
from node.control.heartbeats import Heartbeats
from node.control.supervisor import Supervisor
from node.host.stopwatch import OwnWorkStopwatch, Stopwatch
from node.learning.model.flat_model import FlatModel
from node.learning.step_timer import create_timer
from node.peers.inbox import Inbox, SyncInbox
from node.peers.neighbours import Peers
from node.peers.outage import Outage
from node.radio.radio import DeviceRadio
from node.records.component_state import ComponentState
from node.rounds.averager import Averager
from node.rounds.features.feature import RoundFeature
from node.rounds.features.method_inputs import MethodInputs
from node.rounds.features.outage_watch import OutageWatch
from node.rounds.features.planned_faults import PlannedFaults
from node.rounds.features.policy_feedback import PolicyFeedback
from node.rounds.features.reach_check import ReachCheck
from node.rounds.features.recharging import Recharging
from node.rounds.features.resync import RESYNC_CALL, Resync
from node.rounds.features.secure_model import SecureModel
from node.rounds.features.wall_time import WallTimeCharge
from node.rounds.planner import Planner, PlanTerms
from node.transport.transport import Transport
from protocol.experiment.checks.traits import EXACT_AVERAGE, final_average_advice, is_possible
from protocol.experiment.evaluation import weight_in_mean
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import is_sampled
from protocol.experiment.sized import reserve_note
from protocol.host.benchmarking import times_own_work
from protocol.link.budgets.step_rule import StepRule
from protocol.link.channel import frame_layout
from protocol.radio.hardware import Hardware, fleet
from protocol.wire.messages.from_coordinator import Start, Welcome


def create_averager(
    control: Supervisor,
    welcome: Welcome,
    start: Start,
    transport: Transport,
    *,
    model: FlatModel,
    part: ExchangedPart,
    heartbeats: Heartbeats,
    num_samples: int,
    weight: float,
    is_site: bool,
    on_connected: OnConnected,
    sum_terms: SumTerms,
) -> Averager:
    """Return the averager of a device with so many samples and this weight, connected to its neighbours.

    `on_connected` may still change the model, before codecs and methods start from it.
    """
    experiment = welcome.experiment
    device = welcome.device
    layout = frame_layout(experiment, len(part.values), part.num_statistics)
    radio = DeviceRadio(experiment, start, layout, device)
    watch = OwnWorkStopwatch() if times_own_work() else Stopwatch()
    planner = Planner(plan_terms(experiment, device, radio.hardware), radio, start.cost_estimate)
    scaffold = create_scaffold(experiment, device, model.parameters, num_samples=num_samples, weight=weight)
    aggregator, peers, membership, create, secure = create_aggregator(
        welcome,
        start,
        transport,
        radio,
        layout,
        part.values,
        control,
        watch,
        can_gossip=planner.can_gossip,
        secure=(model, sum_terms) if experiment.aggregation.is_secure else None,
        num_statistics=part.num_statistics,
        num_parameters=len(model.parameters),
        scaffold=scaffold,
        weight=weight,
        on_connected=on_connected,
    )
    if experiment.aggregation.kind == "server":
        # When a device dies, the others keep their control variates: the server leaves out those of the dead.
        corrector = Corrector(lambda: scaffold, 1.0)
    else:
        corrector = create_corrector(
            experiment, start.correction_step, part.interval_rounds, num_samples, device
        )
    share = 1
    if num_servers := experiment.aggregation.num_servers:  # other weights have scaled the updates already
        share = weight_in_mean(experiment, device, start.num_samples) if device < num_servers else 0
    outage = Outage(experiment, device) if is_site else None
    collective: Collective
    if secure:
        collective = secure.sums
    else:
        reducer = Reducer(experiment, start.ranked_edges, peers, membership, control)
        collective = Collective(experiment, device, reducer, radio, model.x, share, outage)
    components = ComponentState(experiment, model)
    components.track("aggregation.correction", corrector.correction)
    donated = secure.common_model if secure else model.whole

    def donate(round_: int) -> None:
        membership.send_parameters(donated, round_, radio.meter.air_s)

    # These features have a state, which outlives an aggregator that is replaced within the first round.
    is_isolated = experiment.aggregation.kind == "none" or experiment.devices == 1
    reach = ReachCheck(radio.sources, model, has_server=bool(num_servers), is_isolated=is_isolated)
    faults = PlannedFaults(experiment.fault, device, membership.wait) if experiment.fault else None
    outages = None
    if outage:
        outages = OutageWatch(
            outage=outage,
            peers=peers,
            membership=membership,
            control=control,
            radio=radio,
            watch=watch,
            donate=donate,
            runtime=experiment.runtime,
            is_scheduled=experiment.aggregation.is_scheduled,
            codec_has_memory=experiment.codec.has_memory,
        )

    def with_features(aggregator: Aggregator) -> tuple[Aggregator, list[RoundFeature]]:
        """Connect an aggregator to the device, and return it with the per-round hooks in calling order."""
        method, meter = aggregator.method, radio.meter
        if isinstance(method, CustomMethod):
            components.track("aggregation.method", method.own)
        if type(aggregator) is Gossip and part.values is model.x and len(model.x) == len(model.parameters):
            aggregator.correct_while_mixing(corrector)
        reach.method = method
        features: list[RoundFeature | None] = [
            outages,
            faults,
            WallTimeCharge(meter, planner.cpu_hz) if meter.wall_time else None,
            PolicyFeedback(radio.policy, radio, model) if radio.policy else None,
            MethodInputs(method, radio) if isinstance(method, CustomMethod) else None,  # after the policy
            _resync(experiment, method, peers, collective, watch) if isinstance(method, SparseLoCo) else None,
            SecureModel(secure, ends_in_common=not experiment.has_script) if secure else None,
            reach,
            Recharging(meter.battery, meter) if meter.battery else None,
        ]
        return aggregator, [feature for feature in features if feature is not None]

    _, features = with_features(aggregator)
    resyncs = isinstance(aggregator.method, SparseLoCo)
    return Averager(
        model=model,
        planner=planner,
        part=part,
        aggregator=aggregator,
        corrector=corrector,
        features=features,
        recreate=lambda: with_features(create()),
        donate=donate,
        exchange_call=RESYNC_CALL if resyncs else ROUND_CALL if secure else 0,
        control=control,
        collective=collective,
        radio=radio,
        peers=peers,
        membership=membership,
        watch=watch,
        heartbeats=heartbeats,
        components=components,
        scaffold=scaffold,
        timer=create_timer(experiment.training.local_wall_s, model.module.parameters()),
    )


def plan_terms(experiment: Experiment, device: int, hardware: Hardware) -> PlanTerms:
    """Collect the experiment settings that a device's planner needs to choose its work in each round."""
    training = experiment.training
    shares_deadlines = experiment.has_step_policy or training.is_fitted
    return PlanTerms(
        num_rounds=experiment.rounds,
        create_rule=partial(StepRule, experiment, hardware),
        is_sampled=partial(is_sampled, experiment, device),
        has_server=experiment.aggregation.kind == "server",
        has_step_policy=experiment.has_step_policy,
        announces_steps=experiment.announces_steps,
        is_fitted=training.is_fitted,
        averages_plain_steps=training.is_fitted_plain,
        has_latest_deadline=shares_deadlines
        and all(other.budget_air_s <= hardware.budget_air_s for other in fleet(experiment)),
        has_fixed_frequency=experiment.device.frequency == "fixed",
        # Epochs follow the samples, which may have changed, and a script may resume with other local steps.
        resumes_steps=not (training.local_epochs or experiment.has_script),
        reserve_note=reserve_note(experiment),
    )


def _resync(
    experiment: Experiment, method: SparseLoCo, peers: Peers[Inbox], collective: Collective, watch: Stopwatch
) -> Resync:
    return Resync(
        method,
        cast("Peers[SyncInbox]", peers),
        collective,
        watch,
        is_allowed=experiment.aggregation.resync and is_possible(EXACT_AVERAGE, experiment),
        advice=final_average_advice(experiment),
    )
