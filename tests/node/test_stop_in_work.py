"""A stop that comes amid long work."""

from node.control.control import Terminated
from node.learning.training import Trainer
from tests.support.rehearsal import experiment_of, rehearse


def test_round_without_its_last_evaluation_is_not_done(monkeypatch):
    def stop(*_):
        raise Terminated("terminated")

    monkeypatch.setattr(Trainer, "evaluate", stop)
    run = rehearse(experiment_of(devices=2, rounds=2, training={"evaluate_every": 0}))
    assert run.rounds(0) == len(run.reports[0]) == 1
