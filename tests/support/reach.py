"""Logs of rehearsals, and custom components for the tests of reach."""

import numpy as np

from coordinator.network.network import lay_out
from coordinator.results.folder.start_event import start_event
from coordinator.results.history.history import history
from coordinator.results.log.events import Consensus, Ended, Left
from coordinator.results.summary.validity import late_warnings
from hearsay import Decision
from tests.support.builders import make_ready
from tests.support.rehearsal import rehearse

PARTS = __name__


def events_of(experiment, rehearsal):
    """Return the log that a coordinator would have written."""
    devices = range(experiment.devices)
    events = [
        start_event(
            experiment,
            lay_out(experiment),
            {device: make_ready(device) for device in devices},
            dict.fromkeys(devices, 1),
            run_id="r",
            correction_step=0.0,
            startup_wall_s=0.0,
        )
    ]
    reports = [report for device in devices for report in rehearsal.reports[device]]
    for round_ in sorted({report.round for report in reports}):
        events += [report for report in reports if report.round == round_]
        events.append(Consensus(round=round_, distance=0.0, devices=len(devices)))
    done = [rehearsal.done[device] for device in devices]
    events += [Left(device=d.device, rounds=d.rounds, reason=d.why_early) for d in done if d.why_early]
    return [*events, Ended(how="finished", rounds=tuple(one.rounds for one in done), wall_s=1.0)]


def warnings_of(experiment):
    """Rehearse a run, and return the warnings of its devices and its summary as one text."""
    run = rehearse(experiment)
    of_devices = [line for reports in run.reports.values() for report in reports for line in report.warnings]
    return "\n".join([*of_devices, *late_warnings(history(events_of(experiment, run)), experiment)])


def keeps_own(own):
    return own


def highest_loss(state):
    return Decision(sends=np.isin(range(state.num_devices), np.argsort(-state.loss)[: state.num_chosen]))


def at_random(state):
    return Decision(sends=state.rng.permutation(state.num_devices) < 2)


def halves_in_turn(state):
    return Decision(sends=(np.arange(state.num_devices) < state.num_devices // 2) == state.round % 2)


def stuck_after_four_rounds(state):
    return Decision(sends=(np.arange(state.num_devices) < 2) | (state.round < 4))


def two_pairs():
    return [(0, 1), (2, 3)]
