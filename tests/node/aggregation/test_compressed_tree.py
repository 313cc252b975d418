"""Compressed changes along a tree: error feedback loses nothing, and devices end with the same model."""

import numpy as np
import pytest

from node.radio.phy import Phy
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.radio import Radio
from protocol.link.common_reference import CommonReference, held_by_both
from protocol.link.memory import Step
from protocol.wire.codecs.sparse import SparseLayout
from protocol.wire.messages.from_coordinator import Schedule
from tests.support.devices import NUM_VALUES, Told
from tests.support.ether import Ether, Port
from tests.support.rehearsal import rehearse
from tests.support.schedules import means, scheduled, tree_places
from tests.support.server_runs import losses, quadratic, top_k

TWO_BITS = Codec(kind="rotated", packet_bytes=80)
TOP_K = Codec(kind="top_k", share=0.5, packet_bytes=128)
FIRST, SECOND = tree_places([None, 0, 1, 1]), tree_places([1, 3, 3, None])
"""The second tree has another root, and subtrees of other sizes."""
IDEAL = Radio(kind="ideal")


def live(codec, schedules, *, epoch_rounds, radio=IDEAL, snr_db=40.0, restarts=None):
    """Run an epoch for each schedule; return histories and devices. restarts: a device and a round."""
    aggregation = Aggregation(kind="tree", chunks=2, epoch_rounds=epoch_rounds)
    experiment, ether = Experiment(devices=4, codec=codec, radio=radio, aggregation=aggregation), Ether(4)
    devices = [
        scheduled(experiment, schedules[0], k, Port(ether, k), snr_db=lambda *_: snr_db) for k in range(4)
    ]

    def program(device):
        def answer(gains, _wait_wall_s):
            ether.ask(device.number, 1.0, deaf=True)  # until all devices have asked
            return Schedule(round=gains.round, place=schedules[gains.round // epoch_rounds][device.number])

        control = Told()
        control.ask_for_schedule = answer

        def begin_round(round_):
            if restarts == (device.number, round_):
                device.aggregator._codec.memories = {}
                device.x += 1
            device.aggregator.begin_round(round_)

        rounds = range(epoch_rounds * len(schedules))
        return lambda: device.live(rounds, before_round=begin_round, control=control)

    return list(ether.run({device.number: program(device) for device in devices}).values()), devices


def agree(pasts, round_):
    return all(np.array_equal(past.x[round_], pasts[0].x[round_]) for past in pasts)


def test_diloco_with_top_k_is_that_of_a_plain_loop():
    outer = {"correction": "outer", "outer_nesterov": True, "outer_momentum": 0.9, "outer_rate": 0.7}
    experiment = quadratic(
        aggregation={"kind": "tree", "chunks": 1, "step": 0.8} | outer,
        codec={"kind": "top_k", "share": 0.5},
        data={"num_samples": 12},
        training={"local_steps": 1},
    )
    run, own = rehearse(experiment), losses(experiment)
    parents = run.scheduled[0].parents
    x, velocity, reference, residuals = np.zeros(8), np.zeros(8), np.zeros(8), np.zeros((4, 8))

    def mean_change(i):
        """Return the mean change of a subtree plus the residual of its top, and its number of devices."""
        (a, b), number = own[i], 1
        total = 0.8 * -0.1 * (a * (x - b)).mean(0)
        for child in (child for child, parent in enumerate(parents) if parent == i):
            wanted, size = mean_change(child)
            residuals[child] = wanted - top_k(wanted, 4)
            total, number = total + size * top_k(wanted, 4), number + size
        return total / number + residuals[i], number

    root = parents.index(-1)
    for _ in range(experiment.rounds):
        target = x + mean_change(root)[0]
        reference += top_k(target - reference, 4)
        residuals[root], velocity = target - reference, 0.9 * velocity + reference - x
        x = x + 0.7 * (reference - x + 0.9 * velocity)
    np.testing.assert_allclose(list(run.parameters.values()), [x] * 4, atol=1e-5)
    assert len({model.tobytes() for model in run.parameters.values()}) == 1


@pytest.mark.parametrize("codec", [TWO_BITS, TOP_K], ids=["two bits", "top-k"])
def test_model_and_residuals_add_up_to_the_exact_mean_in_any_tree(codec):
    pasts, devices = live(codec, [FIRST, SECOND], epoch_rounds=2)
    assert all(agree(pasts, round_) for round_ in range(4))
    pending = sum(
        np.concatenate(
            [m.residual.values * m.num_devices / 4 for m in device.aggregator._codec.memories.values()]
        )
        for device in devices
    )
    assert np.abs(pending).max() > 0.1
    np.testing.assert_allclose(pasts[0].x[-1] + pending, means(4, 4)[-1], atol=1e-5)


def test_devices_agree_again_in_the_first_lossless_round(monkeypatch):
    receive = Phy.receive

    def lossless_at_times(self, header, frame_format, *, turn):
        air_s, reception = receive(self, header, frame_format, turn=turn)
        return air_s, frame_format.without_errors if header.round % 3 == 2 else reception

    monkeypatch.setattr(Phy, "receive", lossless_at_times)
    pasts, _ = live(
        TOP_K, [FIRST, SECOND, FIRST], epoch_rounds=2, radio=Radio(coherence_packets=1), snr_db=12.0
    )
    assert [agree(pasts, round_) for round_ in range(6)] == [False, False, True] * 2


def test_devices_agree_at_once_after_an_epoch_of_gossip():
    pasts, _ = live(TWO_BITS, [FIRST, dict.fromkeys(FIRST), SECOND], epoch_rounds=1)
    assert pasts[0].averaged[1] is None
    np.testing.assert_allclose(pasts[0].x[1] - pasts[0].x[0], np.diff(means(4, 2), axis=0)[0], atol=1e-5)
    assert agree(pasts, 2)


def test_a_device_without_the_reference_pauses_averaging_until_it_has_settled():
    pasts, _ = live(TWO_BITS, [FIRST], epoch_rounds=8, restarts=(2, 1))
    assert [agree(pasts, round_) for round_ in range(8)] == [True, *[False] * 5, True, True]
    assert [one.blocks_kept for one in pasts[0].averaged] == [0, *[2] * 5, 0, 0]
    error = pasts[0].x[-1] - means(4, 8)[-1]  # the changes of the pause are not lost
    assert np.sqrt(np.mean(error**2)) < 0.5  # 1.1 without them


def test_a_proposal_that_is_not_finite_never_becomes_the_reference():
    layout = SparseLayout("top_k", NUM_VALUES, 128, checked=False, share=1.0)
    one, other = (CommonReference(layout, np.full(NUM_VALUES, -3e38, np.float32)) for _ in range(2))
    payload, intact = np.zeros(layout.payload_bytes, np.uint8), np.ones(layout.num_packets, bool)
    for number, (value, is_usable) in enumerate([(3e38, False), (np.nan, True), (0.0, True)]):
        step = Step(number, np.empty(0))
        one.write(np.full(NUM_VALUES, value, np.float32), held_by_both(one.held, other.held), step, payload)
        (_, _), (values, usable) = (each.read(payload, intact, step) for each in (one, other))
        assert set(usable) == {is_usable}
    assert not values.any()
