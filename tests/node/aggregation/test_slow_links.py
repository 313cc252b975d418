"""How long an exchange waits for a frame, by what the connections show; on a simulated clock."""

import pytest

from node.control.control import SLICE_WALL_S
from node.transport.transport import Outlook
from protocol.experiment.files.inactive import inactive
from tests.support.ether import Port
from tests.support.rehearsal import experiment_of, rehearse

LIVENESS_S, SIGNS_S = 4, 20


@pytest.mark.parametrize(
    ("outlook", "runtime", "waited_s"),
    [
        (Outlook.QUIET, {}, LIVENESS_S),
        (Outlook.ARRIVING, {}, SIGNS_S + LIVENESS_S),
        (Outlook.WORKING, {}, SIGNS_S + LIVENESS_S),
        (Outlook.CLOSED, {}, 0.5),
        (Outlook.ARRIVING, {"round_deadline_wall_s": 7}, 7),
        (Outlook.QUIET, {"round_deadline_wall_s": 1}, 1),
    ],
)
def test_wait_for_a_frame_that_never_completes(monkeypatch, outlook, runtime, waited_s):
    began_s, elapsed_s = {}, {}

    def look(port, round_):
        now_s = port._ether.wall_s
        elapsed_s[port] = now_s - began_s.setdefault(port, now_s - SLICE_WALL_S)
        return outlook if elapsed_s[port] <= SIGNS_S else Outlook.QUIET

    monkeypatch.setattr(Port, "look", look)
    runtime |= {"liveness_wall_s": LIVENESS_S}
    experiment = experiment_of(devices=2, rounds=1, radio={"kind": "ideal"}, runtime=runtime)
    run = rehearse(experiment, lets_through=lambda *_: False)
    assert [reports[0].links[1 - device].missing for device, reports in run.reports.items()] == ["wall"] * 2
    assert list(elapsed_s.values()) == [waited_s] * 2


def test_deadline_is_refused_in_a_tree_and_chooses_no_correction():
    runtime = {"round_deadline_wall_s": 1}
    assert (experiment_of().correction, experiment_of(runtime=runtime).correction) == (
        "exact_diffusion",
        "none",
    )
    with pytest.raises(ValueError, match="round_deadline_wall_s"):
        experiment_of(runtime=runtime, aggregation={"kind": "tree"})
    assert inactive(experiment_of(transport={"kind": "gloo"}), "runtime.round_deadline_wall_s")
