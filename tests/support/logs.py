"""Events for small handwritten logs."""

from coordinator.network.network import lay_out
from coordinator.results.folder.start_event import start_event
from coordinator.results.log.events import Consensus, Edge, Ended, Started, Transferred
from coordinator.results.log.real_totals import CoordinatorBytes
from protocol.experiment.files.resolve import parse
from protocol.wire.choice import Choice
from protocol.wire.traffic import LinkTraffic
from tests.support.builders import make_cost, make_link, make_ready, make_report, make_stages

STARTED = Started(
    run_id="r",
    num_parameters=2,
    payload_bytes=8,
    pids=(1, 2, 3),
    num_samples=(4, 5, 6),
    positions_m=((0, 0), (3, 4), (5, 6)),
    edges=(Edge(devices=(0, 1), weight=0.5, mean_snr_db=(10, 12), packet_loss=(0.1, 0.2)),),
    startup_wall_s=1.0,
)
ENDED = Ended(how="finished", rounds=(2, 1, 0), wall_s=9.0)
SITES = {"radio": {"kind": "ideal"}, "runtime": {"clock": "wall"}}


def log_of(settings, **link):
    """Return an experiment of three devices, and four rounds of it without a consensus distance."""
    experiment = parse({"devices": 3} | settings, source="test")
    ready = {device: make_ready(device) for device in range(3)}
    rest = {"run_id": "r", "correction_step": 0.0, "startup_wall_s": 0.0}
    events = [start_event(experiment, lay_out(experiment), ready, dict.fromkeys(ready, 1), **rest)]
    for round_ in range(4):
        for device in ready:
            report = make_report(
                device,
                round_,
                accuracy=0.2 * round_,
                links={other: make_link(**link) for other in ready if other != device},
                cost=make_cost(air_s=round_ + 1.0, compute_air_s=1.0, compute_j=0.5),
                stages_wall_s=make_stages(train=0.1, air=0.01),
            )
            events.append(report)
    return experiment, [*events, Ended(how="finished", rounds=(4, 4, 4), wall_s=1.0)]


def between_hosts():
    """Return the log of ten rounds on a line of three hosts, whose second link is relayed."""
    ways = {  # route, bytes, seconds of sending and of a round trip
        (0, 1): ("reversed", 1_000_000, 1.0, 0.05),
        (1, 0): ("direct", 500_000, 0.25, 0.05),
        (1, 2): ("relayed", 250_000, 2.0, 0.1),
        (2, 1): ("relayed", 250_000, 0.5, 0.03),
    }
    events = [STARTED]
    for round_ in range(10):
        for device in range(3):
            traffic = {
                b: LinkTraffic(
                    route=route,
                    bytes_sent=sent,
                    bytes_received=ways[b, a][1],
                    sending_wall_s=sending_s,
                    round_trip_wall_s=round_trip_s,
                )
                for (a, b), (route, sent, sending_s, round_trip_s) in ways.items()
                if a == device
            }
            events.append(
                make_report(device, round_, links=dict.fromkeys(traffic, make_link()), traffic=traffic)
            )
        events.append(Transferred(devices=dict.fromkeys(range(3), CoordinatorBytes(2_000, 100, 400_000, 30))))
    return [*events, Ended(how="finished", rounds=(10, 10, 10), wall_s=20.0)]


def in_turns(num_rounds, **changes):
    """Yield the events of a run in which device k % 3 sends in round k, at -k dBm; all devices train."""
    yield STARTED
    for round_ in range(num_rounds):
        for device in range(3):
            sends = device == round_ % 3
            choice = Choice(True, sends, -round_ if sends else 10.0, 0.5 if sends else 1.0, 8 + device, 2)
            yield make_report(device, round_, choice=choice, local_steps=2, **changes)
        yield Consensus(round=round_, distance=1.0, devices=3)
