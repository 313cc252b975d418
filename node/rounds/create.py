"""Creates the averager of a device, with the aggregation and the options that the experiment names."""

from node.aggregation.collective.calls import Collective
from node.aggregation.collective.reduction import Reducer
from node.aggregation.correction import Corrector, create_corrector
from node.aggregation.create import OnConnected, create_aggregator
from node.aggregation.exchanged_part import ExchangedPart
from node.aggregation.secure.aggregator import SumTerms
from node.aggregation.server.scaffold import create_scaffold
from node.control.heartbeats import Heartbeats
from node.control.supervisor import Supervisor
from node.host.faults import PlannedFaults
from node.host.stopwatch import Stopwatch
from node.learning.model.flat_model import FlatModel
from node.learning.step_timer import create_timer
from node.peers.outage import Outage
from node.peers.outage_watch import OutageWatch
from node.radio.radio import DeviceRadio
from node.records.component_state import ComponentState
from node.rounds.averager import Averager
from node.rounds.planner import Planner
from node.transport.transport import Transport
from protocol.experiment.evaluation import weight_in_mean
from protocol.link.channel import frame_layout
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
    watch = Stopwatch()
    planner = Planner(experiment, radio, start.cost_estimate)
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
        corrector = create_corrector(experiment, start.correction_step, part.interval_rounds, num_samples)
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
    return Averager(
        control=control,
        model=model,
        planner=planner,
        part=part,
        aggregator=aggregator,
        create_aggregator=create,
        secure=secure,
        corrector=corrector,
        collective=collective,
        scaffold=scaffold,
        timer=create_timer(experiment.training.local_wall_s, model.module.parameters()),
        radio=radio,
        peers=peers,
        membership=membership,
        faults=PlannedFaults(experiment.fault, device, membership.wait),
        watch=watch,
        heartbeats=heartbeats,
        components=ComponentState(experiment, model),
        outages=OutageWatch(outage, peers, membership, control) if outage else None,
    )
