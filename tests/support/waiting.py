"""Logs of sites that wait for each other."""

from coordinator.network.network import lay_out
from coordinator.results.folder.start_event import start_event, with_notes
from coordinator.results.log.events import Consensus, Ended, Finished
from protocol.experiment.files.resolve import parse
from tests.support.builders import make_cost, make_ready, make_report, make_stages

SCRIPTS = {"training": {"loop": "script", "local_steps": 10}}
TIMED = {"training": SCRIPTS["training"] | {"local_wall_s": 1.0}}
BUILT_IN = {"training": {"local_steps": 10}}


def waiting_log(train, settings=SCRIPTS, *, steps=None, link_s=0.0, unmeasured=None, rounds=20, **start):
    """Return an experiment and its log, in which a round lasts as long as the longest work and the links.

    train, steps, unmeasured: the values of all devices, or a function of the round that returns them.
    """

    def of(values, round_, usual):
        return values(round_) if callable(values) else values or [usual] * devices

    devices = len(of(train, 0, None))
    experiment = parse({"devices": devices, "radio": {"kind": "ideal"}} | settings, source="test")
    ready = {device: make_ready(device, flops_per_sample=1e9) for device in range(devices)}
    pids = start.pop("pids", {device: 1 + device for device in ready})
    start = {"run_id": "r", "correction_step": 0.0, "at_sites": True} | start
    started = start_event(experiment, lay_out(experiment), ready, pids, startup_wall_s=0.0, **start)
    events = [with_notes(started, experiment, None, ())]
    for round_ in range(rounds):
        own = list(zip(of(train, round_, 0), of(unmeasured, round_, 0), of(steps, round_, 10), strict=True))
        round_s = link_s + max(train_s + other_s for train_s, other_s, _ in own)
        for device, (train_s, other_s, local_steps) in enumerate(own):
            times = {
                "stages_wall_s": make_stages(train=train_s, wait=round_s - train_s - other_s),
                "wall_s": round_s - other_s,
                "cost": make_cost(air_s=round_ + 1.0, compute_j=0.5),
            }
            events.append(make_report(device, round_, local_steps=local_steps, **times))
        events.append(Consensus(round=round_, distance=None, devices=devices))
    events += [Finished(device=device, rounds=rounds) for device in ready if experiment.has_script]
    return experiment, [*events, Ended(how="finished", rounds=(rounds,) * devices, wall_s=1.0)]
