"""Messages whose length a custom method chooses: their costs, their losses, and what receivers see."""

from itertools import permutations
from math import ceil

import numpy as np
import pytest
import torch
from scipy.stats import binomtest

import hearsay
from hearsay.testing import check_method
from node.aggregation.methods.custom import CustomMethod
from node.aggregation.methods.method import GossipStep
from protocol.errors import BadInput
from protocol.experiment.base.method_specs import DeclaredMethod
from protocol.experiment.checks.traits import find_unmet_declarations
from protocol.wire.frame import HEADER_BYTES
from tests.support.rehearsal import NUM_VALUES, rehearse, seen, with_settings

PER_PACKET = 15
SERVER = ["aggregation.kind=server", "aggregation.downlink=ideal"]
EACH = ["aggregation.each=true", "radio.cast=unicast"]
PAPER = ["radio.profile=paper", "radio.snr_db=10", "device.cycles_per_sample=0"]


def length_of(round_, sender, receiver=0):
    return (1, 15, 16, 37, NUM_VALUES)[(round_ + 2 * sender + receiver) % 5]


class Prefix(hearsay.Method):
    """Mixes the first parameters, and records all that it sends and receives."""

    def __init__(self, each=False):
        self.each = each

    def message_spec(self, num_values):
        return hearsay.MessageSpec(variable=True, per_neighbour=self.each)

    def message(self, x, step):
        seen["sent", step.round, step.device] = x.clone()
        seen["snr", step.round, step.device] = step.snr_db
        seen["positions"] = step.positions_m
        if self.each:
            return {to: x[: length_of(step.round, step.device, to)] for to in step.shares}
        return x[: length_of(step.round, step.device)]

    def update_(self, x, answers, step):
        expected = x.clone()
        for heard in answers.neighbours():
            found = heard.length, heard.values.clone(), heard.received, heard.delivered
            seen[step.round, heard.device, step.device] = found
            expected += heard.weight * (heard.values - answers.own)
        answers.mix_(x, 1.0)
        torch.testing.assert_close(x, expected)


class Returning(hearsay.Method):
    """Sends a tensor of a given size."""

    def __init__(self, size, optional=False):
        self.size = size
        self.optional = optional

    def message_spec(self, num_values):
        return hearsay.MessageSpec((4, 2), variable=True, optional=self.optional)

    def message(self, x, step):
        return torch.ones(self.size)

    def update_(self, x, answers, step):
        pass


def experiment_with(*settings):
    seen.clear()
    own = ["devices=3", "rounds=5", f"aggregation.method={__name__}:Prefix"]
    return with_settings(*own, *settings)


def bits_of(length):
    return 32 * (length + ceil(length / PER_PACKET))


@pytest.mark.parametrize("more", [[], EACH, SERVER], ids=["broadcast", "unicast", "server"])
def test_costs_follow_the_length_and_the_snr_that_the_method_sees(more):
    run = rehearse(experiment_with(*PAPER, *more))
    for device in (1, 2):
        assert tuple(seen["positions"][device]) == run.starts[device].position_m
        for k, report in enumerate(run.reports[device]):
            snrs_db = seen["snr", k, device]
            lengths = {to: length_of(k, device, to * (more is EACH)) for to in report.links}
            times_s = [bits_of(n) / 1e6 / np.log2(1 + 10 ** (snrs_db[to] / 10)) for to, n in lengths.items()]
            airtime_s = sum(times_s) if more is EACH else max(times_s)
            assert sum(link.tx_j for link in report.links.values()) == pytest.approx(0.01 * airtime_s)
            assert {to: link.packets_sent for to, link in report.links.items()} == {
                to: ceil(n / PER_PACKET) for to, n in lengths.items()
            }


def test_sockets_carry_only_the_message():
    run = rehearse(experiment_with("radio.kind=ideal", "devices=2"))
    lengths = [length_of(k, 0) for k in range(5)]
    expected = [HEADER_BYTES + 8 * (n < NUM_VALUES) + 4 * n for n in lengths]
    assert [report.bytes_sent for report in run.reports[0]] == expected


def test_acknowledgements_have_a_bit_for_each_sent_packet():
    run = rehearse(experiment_with("radio.snr_db=80", "devices=2"))
    for k, report in enumerate(run.reports[0]):
        symbols = bits_of(length_of(k, 0)) / 2 + 2 * 8 * HEADER_BYTES + ceil(length_of(k, 1) / PER_PACKET)
        assert report.links[1].tx_air_s == pytest.approx(symbols / 1e6)


def test_a_changing_graph_waits_only_for_the_longer_message():
    run = rehearse(experiment_with(*PAPER, "radio.fading=none", "devices=2", "graph.kind=random_pairs"))
    bits = sum(bits_of(max(length_of(k, 0), length_of(k, 1))) for k in range(5))
    assert run.air_s(0) == pytest.approx(bits / 1e6 / np.log2(11))


@pytest.mark.parametrize(
    "more",
    [[], EACH, SERVER, ["codec.kind=int8"], ["model.kind=tests.support.custom_methods:normalised"]],
    ids=["broadcast", "unicast", "server", "int8", "statistics"],
)
def test_receivers_get_the_length_and_only_the_sent_values(more):
    lossy = ["radio.packet_loss=0.3", "radio.arq=selective_repeat", "radio.max_attempts=20"]
    run = rehearse(experiment_with(*lossy, "codec.kind=float16", "codec.packet_bytes=24", *more))
    assert any(link.packets_resent for report in run.reports[1] for link in report.links.values())
    for k in range(5):
        for sender in range(more is not SERVER, 3):
            length, values, received, _ = seen[k, sender, 0]
            assert length == min(length_of(k, sender), len(values))
            assert torch.equal(received, torch.arange(len(values)) < length)
            torch.testing.assert_close(values[:length], seen["sent", k, sender][:length], atol=0.02, rtol=0)


def test_symmetric_losses_couple_only_packets_that_both_ends_have_sent():
    rehearse(experiment_with("radio.packet_loss=0.4", "rounds=40", *EACH))
    arrived = {True: [], False: []}
    nothing = (0, None, *torch.zeros(2, NUM_VALUES, dtype=torch.bool))
    for k in range(40):
        for a, b in permutations(range(3), 2):
            received = seen.get((k, a, b), nothing)[2]
            _, _, received_back, delivered = seen.get((k, b, a), nothing)
            assert torch.equal(received, delivered)
            for first in range(0, length_of(k, a, b), PER_PACKET):
                is_coupled = first < length_of(k, b, a)
                assert not is_coupled or received[first] == received_back[first]
                if a < b or not is_coupled:
                    arrived[is_coupled].append(bool(received[first]))
    for is_coupled, probability in ((True, 0.36), (False, 0.6)):
        assert binomtest(sum(arrived[is_coupled]), len(arrived[is_coupled]), probability).pvalue > 1e-3


@pytest.mark.parametrize("more", [[], EACH, SERVER], ids=["broadcast", "unicast", "server"])
def test_runs_with_accepted_bit_errors_resume_exactly(more):
    experiment = experiment_with("radio.ber=0.01", "radio.bad_packets=accept", "radio.max_abs_value=2", *more)
    run = rehearse(experiment, checkpoint_every=2)
    np.testing.assert_equal(rehearse(experiment, seed=1, resumes=(run, 2)).parameters, run.parameters)


def test_a_budget_says_that_it_reserves_the_maximum():
    run = rehearse(experiment_with(*PAPER, "budget.joules=0.003"))
    assert "declared maximum" in run.done[0].why_early


@pytest.mark.parametrize(
    "setting",
    [
        "radio.kind=analog",
        "radio.access=csma",
        "codec.kind=rotated",
        "transport.bucket_bytes=65536",
        "aggregation.staleness_rounds=1",
    ],
)
def test_refusals_name_the_setting(setting):
    ideal = ["radio.kind=ideal"] * (not setting.startswith("radio"))
    refusal = next(find_unmet_declarations(experiment_with(setting, *ideal), DeclaredMethod(variable=True)))
    assert refusal.startswith(setting.replace("=", " = "))
    assert "variable=True" in refusal


def message_of(size, **options):
    experiment = experiment_with(f"aggregation.method={__name__}:Returning")
    method = CustomMethod(experiment, {"size": size, **options})
    return method.message(torch.zeros(3), GossipStep(0, 0, 0, 1.0, {}))


def test_shapes_of_short_messages():
    assert [len(message_of(size)) for size in ((), (3,), (3, 2), (4, 2))] == [1, 3, 6, 8]
    assert message_of((0, 2), optional=True) is None
    for size, error in (((9,), "at most"), ((2, 3), "fewer rows"), ((0,), "optional=True")):
        with pytest.raises(BadInput, match=error):
            message_of(size)


@pytest.mark.parametrize(("each", "server"), [(False, False), (True, False), (False, True)])
def test_the_contract_test_has_lengths_and_snrs(each, server):
    seen.clear()
    check_method(f"{__name__}:Prefix", {"each": each}, server=server)
    assert seen[1, 1, 0][0] == length_of(1, 1)
    assert np.isfinite(seen["snr", 1, 1][0])
