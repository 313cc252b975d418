"""Plans in which all devices stop, or the server does, and what must hold when the run is continued."""

from dataclasses import replace
from math import inf
from random import Random

from coordinator.results.log.event_log import has_log, read_events
from coordinator.results.sites.log_format import PROCESS_FILES
from node.rounds.features.outage_watch import is_cut_off
from protocol.stored.site import SITE_LOG
from tests.simulation.invariants import applied, finishers
from tests.simulation.plan import COORDINATOR, Fault, Plan, merged

MODES = ("scripts", "standalone_scripts", "sites", "standalone", "local", "scripts")
STAR = {"graph": {"kind": "star"}}
METHODS = (
    {},
    {"aggregation": {"correction": "none"}},
    {"aggregation": {"kind": "tree", "epoch_rounds": 3}},
    {"aggregation": {"kind": "tree", "correction": "outer", "outer_momentum": 0.5, "final_average": True}},
    {"aggregation": {"kind": "server"}, **STAR},
    {"aggregation": {"kind": "server", "correction": "scaffold"}, **STAR},
)
OVERLAP = {"aggregation": {"overlap_steps": 1}, "training": {"local_steps": 2}}
DOWN_S = (12.0, 25.0, 60.0)
"""Longer than the other devices train on, and on both sides of the waits that end a run."""


def draw_interruption(seed):
    """Stop all devices within a few rounds, as a time limit or a reboot does, or only the server."""
    random = Random(f"interruption {seed}")  # noqa: S311
    mode = MODES[seed % len(MODES)]
    has_coordinator = not mode.startswith("standalone")
    method = random.choice([one for one in METHODS if has_coordinator or "graph" not in one])
    has_server = "graph" in method
    settings = merged({"devices": random.choice((2, 3, 3, 4)), "rounds": 16}, method)
    if not has_server and random.random() < 0.3:
        settings = merged(settings, OVERLAP)
    if mode == "local":
        settings["runtime"] = {"restarts": 0}
    targets = [0] if has_server and random.random() < 0.5 else [*range(settings["devices"])]
    if has_coordinator and random.random() < 0.5:
        targets.append(COORDINATOR)
    first = random.randrange(1, 10)
    spread = random.choice((0, 1, 4))
    down_s = random.choice(DOWN_S)
    step_s = random.choice((0.05, 0.4))
    kinds = random.choice((["terminate"], ["kill"], ["terminate", "kill", "power_off"]))
    faults = [
        Fault(
            random.choice([kind for kind in kinds if kind != "power_off" or mode != "local"]),
            target,
            first + random.randint(0, spread),
            round(down_s + random.uniform(0, 2), 2),
            round(random.uniform(0, step_s), 3),
        )
        for target in targets
    ]
    if has_coordinator and random.random() < 0.3:  # the next attempt is interrupted as well
        faults.append(replace(faults[0], kind="kill", target=COORDINATOR, delay_s=down_s + 3, lasts_s=3))
    return Plan(mode, tuple(faults), settings, step_s, seed, is_interruption=True)


class Records:
    """Watches the logs of a fleet: a round that was recorded once must stay so, at least in `superseded/`."""

    def __init__(self, fleet):
        self._fleet = fleet
        self._seen = set()
        self.lost = set()

    def look(self):
        fleet = self._fleet
        if COORDINATOR in fleet.targets:
            logs = filter(has_log, (fleet.folder, *fleet.folder.glob("superseded/*")))
            now = {event.round for log in logs for event in read_events(log) if event.kind == "report"}
        else:
            files = (
                f for d in fleet.devices for f in (fleet.host(d).disk / "site" / SITE_LOG).glob(PROCESS_FILES)
            )
            now = {(file, line) for file in files for line in file.read_bytes().splitlines()}
        self.lost |= self._seen - now
        self._seen |= now


def no_recorded_round_disappears(fleet):
    fleet.records.look()
    assert not fleet.records.lost, f"recorded rounds have disappeared: {sorted(fleet.records.lost)}"


def runs_continue_from_the_newest_model(fleet):
    """After a stop of all, no device starts earlier than the stored models allow."""
    every = fleet.experiment.runtime.checkpoint_every
    lives = [life for life in fleet.truth.lives if life.rounds]
    uploads_until_s = inf
    if fleet.plan.mode == "sites":  # a resume uses the checkpoints that have reached the coordinator
        uploads_until_s = min((at_s for at_s, one in fleet.applied if one.target == COORDINATOR), default=inf)
    for life in lives:
        earlier = [one for one in lives if one.began_s < life.began_s - 1]
        if not earlier or any(one.ended_s > life.began_s for one in earlier):
            continue
        stored = dict.fromkeys((one.device for one in earlier), 0)
        for one in earlier:
            rounds = [
                r for r, done in one.rounds.items() if r % every == 0 and done.ended_s < uploads_until_s
            ]
            if fleet.plan.has_scripts:
                rounds = [r for r in rounds if not one.rounds[r].began_alone]
                if (
                    one.process.exit_code > 0
                    and one.process in fleet.struck
                    and not is_cut_off(one.averager.features)
                ):
                    rounds.append(max(one.rounds))  # at SIGTERM; that round's exchange may not have counted
            stored[one.device] = max([stored[one.device], *rounds])
        if fleet.experiment.aggregation.kind == "server" and fleet.plan.has_scripts:
            newest = stored[0]
        else:  # the built-in trainer repeats its bits, and so needs a checkpoint of each device
            newest = (max if fleet.plan.has_scripts else min)(stored.values())
        applied["continued"] += newest > 0
        first = min(life.rounds)
        assert first >= newest, f"device {life.device} continues at round {first}, and not at {newest}"
        if fleet.plan.is_traced and first:
            assert life.began_with.max() >= newest - 1, (
                f"device {life.device} has an older model than its round"
            )


def survivors_agree(fleet):
    """Check that a final average gives one model, unless a device is cut off or returns at the end."""
    stayed = [life for life in finishers(fleet).values() if len(life.rounds) > 1]
    are_apart = (
        any("could not reach" in life.process.output for life in stayed) and fleet.summary.reach.warnings
    )
    if fleet.experiment.aggregation.final_average and len(stayed) > 1 and not are_apart:
        applied["agreed"] += 1
        assert len({life.model.tobytes() for life in stayed}) == 1, "the final models differ"
