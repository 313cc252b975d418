"""What must hold after every plan. Each check compares results of the run with what truth.py has observed.

That the run ends is checked by `World.run`.
"""

import signal
from collections import Counter
from itertools import dropwhile, permutations

import networkx as nx
import numpy as np
from safetensors.numpy import load_file

from protocol.errors import EXIT_ALONE, EXIT_FAILED
from protocol.experiment.outages import long_outage_rounds
from protocol.host.storage.run_files import parameters_file
from protocol.stored.site_models import model_in_use, read_finished, snapshots
from tests.simulation.plan import ALL, COORDINATOR

CALM_ROUNDS = 5
"""Rounds in step within which a reset is requested, has spread, and has taken effect."""
applied = Counter()
"""How often the checks with a precondition had something to check."""


def check_with_coordinator(fleet):
    no_process_crashes(fleet)
    assert fleet.is_finished, "resuming does not finish the run"
    summary = fleet.summary
    gone = {*summary.devices_lost, *summary.devices_absent}
    stayed = {device: life for device, life in finishers(fleet).items() if device not in gone}
    assert {*stayed, *gone} == {*fleet.devices}, "a device counts as finished, and is not"
    healthy_devices_finish(fleet, stayed)
    restarted_devices_return(fleet, stayed)
    rounds_are_logged_once(fleet, fleet.events, stayed)
    corrections_are_balanced(fleet)
    sites_keep_their_models(fleet)
    run_folder_has_the_models(fleet, stayed)
    exit_codes_tell_who_was_alone(fleet)
    verdict_agrees_with_reach(fleet, summary, stayed)
    servers_start_every_run(fleet)
    stragglers_stay_in_the_run(fleet, stayed)
    last_attempt = fleet.coordinators[-1].output.rpartition("all devices start again")[2]
    if "never contributed" in last_attempt:
        assert "never contributed" in str(summary.reach.warnings), "a printed warning is not in the summary"
    if (last := fleet.coordinators[-1]) not in fleet.struck:
        assert last.exit_code == (0 if summary.valid else EXIT_FAILED), "the exit code is not the verdict"


def finishers(fleet):
    """Return the newest life of each device that has completed the last round."""
    return {life.device: life for life in fleet.truth.lives if life.has_finished}


def no_process_crashes(fleet):
    for process in fleet.world.processes.values():
        assert "Traceback" not in process.output, f"{process.name} has crashed"


def healthy_devices_finish(fleet, stayed):
    """No fault of others costs a device its run."""
    hit = {one for _, fault in fleet.applied for one in (fault.target, *fault.others)}
    hit |= {d for d in fleet.devices if fleet.processes.get(d) in fleet.struck}
    if any((f.kind, f.target) == ("terminate", COORDINATOR) for _, f in fleet.applied):
        # That stops the devices too, and neither a takeover nor a resume with a quorum waits for them.
        hit |= {e.device for e in fleet.events if e.kind == "died" and e.cause == "terminated"}
        hit |= {*fleet.summary.devices_absent} if fleet.experiment.runtime.start_devices else set()
    if fleet.experiment.aggregation.kind == "server" and hit & {0, COORDINATOR}:
        # All devices may have started again, and a quorum does not wait for the others.
        hit |= {d for event in fleet.events if event.kind in ("started", "resumed") for d in event.absent}
    is_cut = any(
        f.kind == "partition" and (f.target == COORDINATOR or f.others[1:]) for _, f in fleet.applied
    )
    if ALL not in hit and not is_cut and not fleet.plan.settings.get("resources"):
        began = {life.device for life in fleet.truth.lives if 0 in life.rounds}
        assert began - hit <= {*stayed}, "a device without a fault has not finished"


def restarted_devices_return(fleet, stayed):
    """Once the faults are over, a new process takes part if a neighbour has some rounds left."""
    settled_s = fleet.settled_s()
    for device, newest in {life.device: life for life in fleet.truth.lives}.items():
        is_killed = newest.process.exit_code == -signal.SIGKILL and fleet.plan.mode == "local"
        # Cut off from both its donor and the coordinator, a process ends, and its service pauses.
        has_given_up = "no neighbour sent its parameters" in newest.process.output
        if newest.process not in fleet.struck and not is_killed and not has_given_up:
            others = [life for life in stayed.values() if device in life.averager.peers.neighbours]
            others = [life for life in others if life.began_s < newest.began_s + 1]  # not of a later resume
            if any(sum(one.ended_s > settled_s + 1 for one in life.rounds.values()) > 2 for life in others):
                applied["returned"] += 0 not in newest.rounds
                assert device in stayed, f"a living device has not returned: {device}"


def servers_start_every_run(fleet):
    if fleet.experiment.aggregation.kind == "server" and fleet.experiment.has_late_devices:
        for event in (one for one in fleet.events if one.kind in ("started", "resumed")):
            applied["late clients"] += bool(event.absent)
            assert 0 not in event.absent, "a run has started without its server"


def stragglers_stay_in_the_run(fleet, stayed):
    """No client is lost for being slow, and a warning says if the server has used none of its updates."""
    if not fleet.experiment.has_server_deadline or 0 not in stayed:
        return
    hit = {one for _, fault in fleet.applied if fault.kind != "late" for one in (fault.target, *fault.others)}
    for device in fleet.plan.slow_s.keys() - hit:
        if not hit & {0, COORDINATOR, ALL} and not any(f.kind == "partition" for _, f in fleet.applied):
            applied["stragglers"] += 1
            died = [event for event in fleet.events if event.kind == "died" and event.device == device]
            assert not died, f"a slow client counts as dead: {device}"
        has_trained = device in stayed and any(one.num_steps for one in stayed[device].rounds.values())
        if has_trained and fleet.plan.is_traced and device not in fleet.truth.reach(stayed[0]):
            applied["unused"] += 1
            lines = [line for line in fleet.summary.warnings if f"from device {device} to 0" in line]
            assert lines or fleet.summary.reach.warnings, f"unused updates get no warning: {device}"


def timed_rounds_end_early(fleet):
    """With a time limit, a device that needs over twice as long never takes all its steps."""
    training = fleet.experiment.training
    for life in fleet.truth.lives:
        if fleet.plan.slow_s.get(life.device, 0) > 2 * training.local_wall_s:
            applied["timed"] += 1
            num_steps = [one.num_steps for one in life.rounds.values()]
            assert max(num_steps, default=0) < training.local_steps, f"steps ignore the time: {life.device}"


def rounds_are_logged_once(fleet, events, stayed):
    reports = Counter((event.device, event.round) for event in events if event.kind == "report")
    assert set(reports.values()) <= {1}, "a report is logged twice"
    real = {(life.device, round_) for life in fleet.truth.lives for round_ in life.rounds}
    assert reports.keys() <= real, "a round is logged that no device has completed"
    for device, life in stayed.items():
        missing = [round_ for round_ in life.rounds if (device, round_) not in reports]
        assert not missing or life.process in fleet.struck, (
            f"the log lacks rounds: {missing} of device {device}"
        )
    measured = [event.round for event in events if event.kind == "consensus"]
    assert len(measured) == len(set(measured)), "a round is measured twice"


def corrections_are_balanced(fleet):
    """Once the devices that are left are in step again, their corrections sum to zero."""
    lives, last = finishers(fleet), fleet.experiment.rounds - 1
    chosen = {fleet.experiment.correction, fleet.experiment.aggregation.method}
    if not (chosen & {"exact_diffusion", "gradient_tracking"} and fleet.plan.is_traced) or len(lives) < 2:
        return
    calm = range(last + 1 - CALM_ROUNDS, last + 1)
    for life in lives.values():
        neighbours = sorted(life.averager.peers.neighbours.keys() & lives.keys())
        if not all(r in life.rounds and (life.rounds[r].newest[neighbours] == r).all() for r in calm):
            return
    if min(life.rounds[calm[0]].ended_s for life in lives.values()) < fleet.settled_s():
        return
    if any(f.target == COORDINATOR and f.kind in ("kill", "power_off") for _, f in fleet.applied):
        # Only a coordinator resets for a loss, and a new one measures silence from its own start.
        if min(life.rounds[calm[0]].ended_s for life in lives.values()) < fleet.supervised_s:
            return
        later = dropwhile(lambda event: event.kind != "report" or event.round < calm[0], fleet.events)
        if any(event.kind == "died" and event.cause in ("silent", "restarted") for event in later):
            return
    applied["corrections"] += 1
    drifts = np.array([life.rounds[last].drift for life in lives.values()])
    assert abs(drifts.sum(axis=0)).max() < 1e-5, "corrections do not sum to zero"


def holds(folder, life):
    file = folder / parameters_file(life.device)
    stored = np.concatenate([x.ravel() for x in load_file(file).values()]) if file.is_file() else []
    return np.array_equal(np.sort(stored), np.sort(life.model))


def only_finished_models_are_in_use(fleet):
    for device in filter(fleet.site_folder, fleet.devices):
        folder = fleet.site_folder(device)
        lives = [life for life in fleet.truth.lives if life.device == device]
        for place in snapshots(folder).values():
            rounds = read_finished(place).rounds
            assert rounds == fleet.experiment.rounds, f"an unfinished model was put into use: {device}"
        if lives and lives[-1].has_finished and lives[-1].process.exit_code == 0:
            place = model_in_use(folder)
            assert place != folder, f"a finished model is not protected from the next run: {device}"
            assert holds(place, lives[-1]), f"the finished model is not in use: {device}"
        if all(life.process.exit_code == EXIT_ALONE for life in lives):
            assert not snapshots(folder), f"a model that was trained alone was put into use: {device}"


def sites_keep_their_models(fleet):
    only_finished_models_are_in_use(fleet)
    for device, life in finishers(fleet).items():
        if (folder := fleet.site_folder(device)) and life.process not in fleet.struck:
            full_s = sum(f.lasts_s for _, f in fleet.applied if (f.kind, f.target) == ("full_disk", device))
            may_give_up = full_s > fleet.experiment.runtime.outage_wall_s - 1
            is_elsewhere = may_give_up and life.process.exit_code == EXIT_FAILED and holds(fleet.folder, life)
            is_repeated = any(one.rounds for one in fleet.truth.after(life))
            assert holds(folder, life) or is_elsewhere or is_repeated, f"a site has lost its model: {device}"


def run_folder_has_the_models(fleet, stayed):
    for device, life in stayed.items():
        site = fleet.site_folder(device)
        if not holds(fleet.folder, life):
            is_local = site and fleet.experiment.runtime.site_files == "local"
            signs = parameters_file(device), f"device {device} could not store its model"
            is_said = any(sign in line for line in fleet.summary.warnings for sign in signs)
            assert is_local or is_said, f"the run folder lacks a model without a warning: {device}"
            assert site, f"a finished model is lost: {device}"


def exit_codes_tell_who_was_alone(fleet):
    """Exit code 0 needs an exchange in the last rounds, and 4 needs the lack of one."""
    total, staleness = fleet.experiment.rounds, fleet.experiment.aggregation.staleness_rounds
    first = total - long_outage_rounds(total)
    if fleet.experiment.aggregation.participation < 1:  # chance may leave a device out of the last rounds
        return
    for life in fleet.truth.lives:
        if not fleet.site_folder(life.device) or life.process in fleet.struck or not fleet.plan.is_traced:
            continue
        if {*range(first - staleness, total)} <= life.rounds.keys():
            last = max((round_ for round_, one in life.rounds.items() if one.has_mixed), default=-1)
            if last < first - staleness:
                applied["alone"] += 1
                assert life.process.exit_code != 0, f"a site was alone, and exits with 0: {life.device}"
            elif last >= first:
                assert life.process.exit_code != EXIT_ALONE, (
                    f"a site has mixed, and exits with 4: {life.device}"
                )


def verdict_agrees_with_reach(fleet, summary, stayed):
    """Reach bounds what is in the models; separated devices get a warning, and connected ones get none."""
    if not fleet.plan.is_traced or not stayed:
        return
    for device, life in stayed.items():
        assert summary.reach.devices[device] >= len(fleet.truth.reach(life)), f"reach is too small: {device}"
    if fleet.experiment.aggregation.participation < 1:  # chance may leave a device out of the last rounds
        return
    total, staleness = fleet.experiment.rounds, fleet.experiment.aggregation.staleness_rounds
    first = total - long_outage_rounds(total)

    def are_connected(devices, since):
        graph = nx.empty_graph(stayed, nx.DiGraph)
        graph.add_edges_from(
            (a, b) for a, b in permutations(stayed, 2) if fleet.truth.newest(stayed[b].model)[a] >= since
        )
        return any(devices <= group for group in nx.strongly_connected_components(graph))

    # The reach gives no warning for fewer rounds than a long outage, as of a device that arrives in them.
    judged = {device for device, life in stayed.items() if first - staleness in life.rounds}
    if not are_connected(judged, first - 1 - staleness):
        applied["separated"] += 1
        is_said = summary.reach.warnings or any("cut off from all" in line for line in summary.warnings)
        assert is_said or not summary.valid, "devices are separated without a warning"
    elif are_connected({*stayed}, total - 1) and len(stayed) == len(fleet.devices):
        applied["connected"] += 1
        is_cut_early = any(fault.kind == "partition" and fault.round <= 0 for _, fault in fleet.applied)
        has_dead_link = is_cut_early and "no frame arrived in any round" in str(summary.invalid_reason)
        assert summary.valid or has_dead_link, f"connected devices count as invalid: {summary.invalid_reason}"
        if all(len(fleet.truth.reach(life)) == len(stayed) for life in stayed.values()):
            assert not summary.reach.warnings, f"connected devices get a warning: {summary.reach.warnings}"
