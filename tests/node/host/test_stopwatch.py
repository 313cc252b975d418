"""The stage in which the pending work of a GPU counts."""

from types import SimpleNamespace

import pytest
import torch

from node.host import stopwatch
from tests.support.gpu import GPU, StandIn


@pytest.mark.parametrize(("processor", "expected_s"), [(GPU, 3.0), ("cpu", 0.0)])
def test_pending_work_counts_in_its_stage(processor, expected_s, monkeypatch):
    host = SimpleNamespace(now_s=0.0, busy_until_s=1.0)

    def synchronize():
        host.now_s = max(host.now_s, host.busy_until_s)

    monkeypatch.setattr(stopwatch, "perf_counter", lambda: host.now_s)
    monkeypatch.setattr(torch.cuda, "current_stream", {GPU: SimpleNamespace(synchronize=synchronize)}.get)
    watch = stopwatch.Stopwatch()
    with StandIn():
        watch.include_pending_work([torch.zeros(1, device=processor)])
    watch.restart()  # earlier work is in no stage
    host.busy_until_s += 3
    watch.lap("train")
    watch.lap("encode")
    assert (watch.stages()["train"], watch.stages()["encode"]) == (expected_s, 0.0)


def test_evaluations_are_in_no_stage(monkeypatch):
    monkeypatch.setattr("node.host.stopwatch.perf_counter", iter([0.0, 1.0, 4.0, 9.0, 11.0, 12.0]).__next__)
    watch = stopwatch.Stopwatch()
    watch.lap("train")
    watch.lap_evaluation()
    watch.lap_evaluation()
    watch.lap("checkpoint")
    assert (watch.evaluation_wall_s, sum(watch.stages().values())) == (8.0, 3.0)
    watch.restart()
    assert watch.evaluation_wall_s == 0
