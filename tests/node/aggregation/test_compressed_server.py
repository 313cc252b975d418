"""A server with compressed updates and downlinks: equations, losses, lost memories and costs."""

import numpy as np
import pytest

from node.aggregation.server.phases import Overwrite
from node.radio.phy import Phy
from protocol.experiment.participation import chosen
from protocol.link.memory import Copy
from protocol.wire.frame import Kind
from tests.support.rehearsal import rehearse
from tests.support.server_runs import NUM_VALUES, losses, plan_of, quadratic, top_k

TOP_K = {"kind": "top_k", "share": 0.5, "packet_bytes": 32}
ONE_STEP = {"local_steps": 1}
CLEAR = {"kind": "digital", "cast": "unicast", "snr": "given", "snr_db": 60.0, "fading": "none"}


def models_of(run):
    return np.array([run.parameters[f"device-{device}.safetensors"] for device in range(4)])


def plain_loop(experiment, arrives=lambda round_, sender, receiver: True):
    """Return the models of all devices; a frame is one packet, with half of the values."""
    own, held, residuals = losses(experiment), np.zeros((4, NUM_VALUES)), np.zeros((4, NUM_VALUES))
    for k in range(experiment.rounds):
        updates = []
        for i in chosen(experiment, k):
            update = -0.1 * (own[i][0] * (held[i] - own[i][1])).mean(0)
            if i:
                wanted = update + residuals[i]
                update = top_k(wanted, 4)
                residuals[i] = wanted - update
            if not i or arrives(k, i, 0):
                updates.append(update)
        held[0] += experiment.aggregation.step * np.mean(updates, axis=0) if updates else 0
        for i in set(chosen(experiment, k + 1)) - {0}:
            held[i] += top_k(held[0] - held[i], 4) * arrives(k, 0, i)
    return held


@pytest.mark.parametrize("radio", [{}, CLEAR | {"snr_db": 8.0, "modulation": "qpsk"}], ids=["ideal", "lossy"])
def test_models_are_those_of_a_plain_loop(monkeypatch, radio):
    arrived, receive = {}, Phy.receive

    def noting(self, header, frame_format, *, turn):
        air_s, reception = receive(self, header, frame_format, turn=turn)
        [arrived[header.round, header.sender, self._peers.device]] = reception.intact
        return air_s, reception

    monkeypatch.setattr(Phy, "receive", noting)
    aggregation = {"participation": 0.75, "step": 0.9}
    experiment = quadratic(
        aggregation=aggregation,
        codec=TOP_K,
        radio=radio,
        training=ONE_STEP,
        data={"num_samples": 20},  # no ties
    )
    models = models_of(rehearse(experiment))
    np.testing.assert_allclose(models, plain_loop(experiment, lambda *link: arrived[link]), atol=1e-5)
    for end in (1, 2):  # both directions have losses
        assert {ok for link, ok in arrived.items() if link[end] == 0} == {True, not radio}


def test_a_client_with_another_memory_keeps_its_model_until_a_new_memory_has_settled(monkeypatch):
    listen, held = Overwrite._listen, []

    def spoiling(self, round_, *arguments):
        if self._peers.device == 1:
            held.append(self._vector.numpy().copy())
            if round_.number == 1:
                self._codec._copy = Copy(self.layout, np.ones(NUM_VALUES, np.float32))
        return listen(self, round_, *arguments)

    monkeypatch.setattr(Overwrite, "_listen", spoiling)
    models = models_of(rehearse(quadratic(rounds=7, codec={"kind": "rotated", "bits": 4}, training=ONE_STEP)))
    assert np.diff(held, axis=0).any(axis=1).tolist() == [True, False, False, False, False, True]
    np.testing.assert_allclose(models[1], models[0], atol=0.01)


@pytest.mark.long
def test_plan_has_the_costs_of_frames_acknowledgements_and_compression():
    device = {"cycles_per_sample": 1e3, "flops_per_cycle": 0.1}  # so that compression counts
    experiment = quadratic(
        aggregation={"participation": 0.5}, codec={"kind": "rotated"}, radio=CLEAR, device=device
    )
    run, planned = rehearse(experiment), plan_of(experiment)
    assert [one.joules for one in planned.devices] == pytest.approx(list(map(run.joules, range(4))), rel=0.05)
    assert planned.air_s == pytest.approx(run.air_s(0), rel=0.01)
    acks = [header for _, header, _ in run.said[1] if header.kind is Kind.ACK]
    assert len(acks) == sum(1 in chosen(experiment, k + 1) for k in range(experiment.rounds))
