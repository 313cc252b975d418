"""The age of a message, as a custom method sees it in asynchronous gossip and with FedBuff."""

import numpy as np
import pytest

import hearsay
from protocol.wire.frame import Kind
from tests.support.rehearsal import rehearse, seen, with_settings

UNEQUAL = ["device.cpu_hz=[1e9, 2e9, 7e8, 3e8]", "rounds=10", "radio.snr_db=20"]
ASYNC = [*UNEQUAL, "aggregation.staleness_rounds=3"]
FEDBUFF = [*ASYNC, "aggregation.kind=server", "aggregation.participation=0.5"]


class Recording(hearsay.Method):
    """Mixes, and records where each message comes from."""

    def update_(self, x, answers, step):
        for one in answers.neighbours():
            seen[step.device, step.round, one.device] = one.round, one.age_rounds, one.age_s
            step.log(age_s=one.age_s)
        answers.mix_(x, step.size)


class OwnFedBuff(hearsay.Method):
    """The method of the manual: clients send their updates, and the server weighs them by their staleness."""

    def begin_round(self, x):
        self.start = x.clone()

    def message(self, x, step):
        return x - self.start

    def update_(self, x, answers, step):
        for one in answers.neighbours():
            x += one.weight / (1 + one.age_rounds) ** 0.5 * one.values.where(one.received, 0)


class Sketch(Recording):
    """Sends three values, and nothing in every third round."""

    def message_spec(self, num_values):
        return hearsay.MessageSpec(3, optional=True)

    def message(self, x, step):
        return x.new_full((3,), step.round) if (step.round + step.device) % 3 else None

    def update_(self, x, answers, step):
        for one in answers.neighbours():
            seen[step.round, one.device] = one.round, one.values.tolist()


def recorded(*settings, method="Recording", **more):
    seen.clear()
    return rehearse(with_settings(*settings, f"aggregation.method={__name__}:{method}"), **more)


@pytest.mark.parametrize("settings", [ASYNC, [*ASYNC, "graph.kind=random_pairs"], FEDBUFF], ids=str)
def test_ages_follow_from_the_frames_that_were_sent(settings):
    run = (
        recorded(*settings, "aggregation.server_trains=false") if settings is FEDBUFF else recorded(*settings)
    )
    sent_air_s = {
        (header.sender, header.round, to): header.air_s
        for frames in run.said.values()
        for to, header, payload in frames
        if header.kind == Kind.PARAMETERS and len(payload)
    }
    for (device, round_, sender), (sent_round, age_rounds, age_s) in seen.items():
        report = run.reports[device][round_]
        assert age_rounds == max(round_ - sent_round, 0) == report.links[sender].stale_rounds
        until_end_s = report.cost.air_s - sent_air_s[sender, sent_round, device]
        assert 0 < age_s <= until_end_s  # a server's round ends with its downlink
        assert age_s == until_end_s or settings is FEDBUFF
    assert {age_rounds for _, age_rounds, _ in seen.values()} >= {0, 1}


@pytest.mark.parametrize("scheme", [[], ["aggregation.kind=server"]], ids=str)
def test_synchronous_messages_are_of_the_same_round(scheme):
    recorded(*UNEQUAL, *scheme)
    assert {found == (round_, 0, 0) for (_, round_, _), found in seen.items()} == {True}


@pytest.mark.parametrize("weights", ["equal", "samples"])
def test_a_method_can_do_what_fedbuff_does(weights):
    settings = [
        *FEDBUFF,
        "radio.fading=none",
        "data.partition=dirichlet",
        f"training.device_weights={weights}",
    ]
    built_in = rehearse(with_settings(*settings))
    own = recorded(*settings, method="OwnFedBuff")
    assert built_in.total("stale_rounds") > 3
    for name, x in own.parameters.items():
        np.testing.assert_allclose(x, built_in.parameters[name], atol=1e-5)
    assert own.air_s(0) == built_in.air_s(0)


def test_a_buffer_holds_messages_of_any_shape_and_clients_may_be_silent():
    recorded(*FEDBUFF, "radio.fading=none", method="Sketch")
    assert any(sent < round_ for (round_, _), (sent, _) in seen.items())
    for (_, sender), (sent, values) in seen.items():
        assert values == [sent] * 3
        assert (sent + sender) % 3


@pytest.mark.parametrize("settings", [ASYNC, [*ASYNC, "graph.kind=random_pairs"], FEDBUFF], ids=str)
def test_a_resumed_run_sees_the_same_ages(settings):
    run = recorded(*settings, checkpoint_every=4)
    expected = {key: found for key, found in seen.items() if key[1] >= 4}
    resumed = recorded(*settings, seed=1, resumes=(run, 4))
    assert seen == expected
    np.testing.assert_equal(resumed.parameters, run.parameters)
