"""Gathering the averaged model: its bits in any order of arrival, and with deaths, stops and lost pieces."""

from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest

from coordinator.control.mean_model import gatherer
from coordinator.control.mean_model.evaluation import MeanEvaluation
from coordinator.control.mean_model.exact_sum import ExactSum
from coordinator.results.folder.start_event import start_event
from coordinator.results.history.history import History
from protocol.host.loss import Loss
from protocol.wire.messages.mean_model import MeanMetrics, MeanModel, ModelPiece, Receipt
from tests.support.builders import make_report
from tests.support.rosters import done, started

SIZE = 10


def test_sum_is_exact_in_any_order():
    rng = np.random.default_rng(0)
    vectors = (rng.normal(size=(40, 8)) * 10.0 ** rng.integers(-8, 30, (40, 8))).astype(np.float32)
    vectors = np.concatenate([vectors, -vectors, rng.normal(size=(5, 8)).astype(np.float32)])
    weights = [*range(1, 41), *range(1, 41), 1, 2, 3, 5, 60_000]
    exact = [
        float(sum(Fraction(float(v)) * w for v, w in zip(col, weights, strict=True))) for col in vectors.T
    ]
    totals = []
    for _ in range(3):
        total = ExactSum(8)
        for k in rng.permutation(len(vectors)):
            total.add(vectors[k, :3], weights[k])
            total.add(vectors[k, 3:], weights[k], 3)
        totals.append(total.total())
    assert all(np.array_equal(one, totals[0]) for one in totals)
    np.testing.assert_allclose(totals[0], exact, rtol=1e-15)


def test_sum_keeps_values_that_are_not_finite():
    total = ExactSum(4)
    total.add(np.array([np.inf, np.nan, 1, np.inf], np.float32), 1)
    total.add(np.array([1, 1, 2, -np.inf], np.float32), 2)
    np.testing.assert_array_equal(total.total(), [np.inf, np.nan, 5, np.nan])


class Played:
    """Three devices and three rounds, of which a test plays the messages."""

    def __init__(self, path):
        self.roster = roster = started(3)
        ready, pids = {m.device: m.ready for m in roster.members}, dict.fromkeys(range(3), 1)
        known = {"run_id": "run-1", "correction_step": 0, "startup_wall_s": 0}
        self.run = History([start_event(roster.experiment, roster.network, ready, pids, **known)])
        self.folder = SimpleNamespace(path=path, history=self.run, is_taken_over=False)
        self.begin()

    def begin(self):
        self.evaluation = MeanEvaluation(self.roster, self.folder, self.run.add)
        self.evaluation.open()

    def send(self, device, message, payload=b""):
        member = self.roster.of(device)
        self.roster.receive(member.peer, message, 0.0)
        if message.kind == "report":
            self.run.add(message)
        return [one.message for one in self.evaluation.receive(member, message, payload, 0.0)]

    def piece(self, device, round_, value, size=SIZE, **more):
        return self.send(
            device, ModelPiece(round=round_, offset=0, **more), np.float32([value] * size).tobytes()
        )

    def handed(self, now_s=0.0):
        """Return evaluating device, round and value of each mean that is handed over."""
        return [
            (int(one.peer), one.message.round, float(np.frombuffer(one.payload, "<f4")[-1]))
            for one in self.evaluation.advance(now_s)
            if isinstance(one.message, MeanModel)
        ]


@pytest.fixture
def played(tmp_path):
    return Played(tmp_path)


def test_rounds_overlap_and_dead_devices_are_not_awaited(played):
    for device, round_, value in [(1, 0, 1), (1, 1, 10), (0, 0, 2), (2, 0, 6), (2, 1, 20)]:
        played.piece(device, round_, value)
    assert played.handed() == [(0, 0, 3)]
    played.roster.lose(0, Loss("killed"))
    assert played.handed() == [(1, 0, 3), (1, 1, 15)]
    for round_ in (0, 1, 1):
        played.send(1, MeanMetrics(round=round_, metrics={"accuracy": round_}))
    assert (played.run.mean_model.round, played.run.mean_model.devices) == (1, 2)
    assert not played.evaluation.is_pending


@pytest.mark.parametrize("fault", ["lost message", "death amid pieces"])
def test_incomplete_round_has_no_mean(played, fault):
    for device, round_ in [(0, 0), (1, 0), (0, 1), (1, 1)]:
        played.piece(device, round_, 4)
    if fault == "lost message":
        played.send(2, make_report(2, 0))
        played.piece(2, 1, 4)
    else:
        played.piece(2, 0, 1, size=3)
        played.roster.lose(2, Loss("killed"))
    assert played.handed() == [(0, 1, 4)]
    assert "round 1 did not arrive" in played.roster.notices[-1]


def test_stopped_run_evaluates_complete_rounds_when_resumed(played, tmp_path):
    for device in range(3):
        played.piece(device, 0, device)
        played.send(device, make_report(device, 0))
    played.piece(0, 1, 7)
    played.roster.stop()
    for device in range(3):
        played.send(device, done(device, rounds=1))
    assert [round_ for _, round_, _ in played.handed()] == [0]
    assert not played.evaluation.is_pending
    played.evaluation.close()
    played.roster = started(3)
    played.begin()
    assert played.handed() == [(0, 0, 1)]
    played.evaluation.close()
    assert not list(tmp_path.iterdir())


def test_devices_that_left_keep_counting(played):
    played.piece(0, 0, 9, is_final=True)
    played.folder.is_taken_over = True
    played.begin()
    for device in (1, 2):
        played.piece(device, 0, 0)
        played.piece(device, 1, 3)
    assert played.handed() == [(0, 0, 3), (0, 1, 5)]


def test_device_far_ahead_waits(played, monkeypatch):
    monkeypatch.setattr(gatherer, "MAX_OPEN_BYTES", 0)
    assert [played.piece(0, round_, 1)[0].must_wait for round_ in (0, 1)] == [False, True]
    assert [one.message.must_wait for one in played.evaluation.advance(10.0)] == [True]
    played.piece(1, 0, 1)
    played.piece(2, 0, 1)
    assert played.evaluation.advance(10.0)[0].message == Receipt(piece=ModelPiece(round=1, offset=0))


def test_silent_evaluator_is_replaced_after_its_end(played):
    for device in range(3):
        for round_ in range(3):
            played.piece(device, round_, 1)
        played.send(device, done(device))
    assert {device for device, *_ in played.handed()} == {0}
    assert played.evaluation.is_pending
    assert {device for device, *_ in played.handed(now_s=61.0)} == {1}
