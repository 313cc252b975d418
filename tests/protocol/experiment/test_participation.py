"""The draws of a server's clients, which are cached."""

from itertools import product

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import chosen
from protocol.random_streams import Purpose, stream


def test_each_experiment_and_round_has_its_own_draw():
    for seed, devices, participation, round_ in product((1, 2), (12, 16), (0.25, 0.5), (0, 1, 0)):
        aggregation = {"kind": "server", "participation": participation}
        experiment = Experiment(seed=seed, devices=devices, aggregation=aggregation, graph={"kind": "star"})
        rng = stream(seed, Purpose.PARTICIPATION, round_=round_)
        expected = sorted(rng.choice(devices, round(participation * devices), replace=False))
        chosen(experiment, round_, 0).clear()  # a caller may change its list
        assert chosen(experiment, round_) == chosen(experiment, round_, 0) == expected
