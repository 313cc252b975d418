"""The closing exchange, `peer.average` and `peer.mean` in rehearsed runs."""

import copy
import sys
from contextlib import suppress
from itertools import chain
from math import isnan, nan
from statistics import fmean

import pytest
import torch
from torch import nn

from hearsay import join
from protocol.errors import BadInput, HearsayError
from protocol.wire.frame import Kind
from tests.support.gpu import GPU, StandIn
from tests.support.rank_rehearsal import rehearse_over
from tests.support.rehearsal import rehearse, scripted

IDEAL = {"radio": {"kind": "ideal"}}
PLAIN = IDEAL | {"aggregation": {"correction": "none"}}
LINE = {"graph": {"kind": "star"}}
"""Device 0 is in the middle of three."""
TWO_BITS = {"codec": {"kind": "rotated", "packet_bytes": 80}}
DILOCO = {"aggregation": {"kind": "tree", "correction": "outer", "epoch_rounds": 2}}
SERVER = {"aggregation": {"kind": "server"}}


class Script:
    """Each step moves all weights a tenth of the way to the square of the device's number."""

    def __init__(self, device, processor="cpu"):
        self.device, self.model = device, nn.Linear(300, 1, bias=False)
        self.model.weight.data = torch.linspace(-1, 1, 300)[None]
        self.optimiser = torch.optim.SGD(self.model.to(processor).parameters(), lr=0.05)
        self.peer = join(self.model, self.optimiser)

    @property
    def x(self):
        return self.model.weight.detach().cpu().clone()

    def train(self, num_steps):
        for _ in range(num_steps):
            self.optimiser.zero_grad()
            (self.model.weight - self.device**2).square().sum().backward()
            self.optimiser.step()
            self.peer.step()


def run(body, sections, over=None, **options):
    """Return the rehearsal, with what the body has returned and the final model of each device."""
    results, models = {}, {}

    def script(device):
        with suppress(SystemExit), (it := Script(device)).peer:
            results[device] = body(it)
        models[device] = it.x

    experiment = scripted(**sections)
    done = (
        rehearse_over(over, experiment, script=script)
        if over
        else rehearse(experiment, script=script, **options)
    )
    done.results, done.models = ([one[d] for d in sorted(one)] for one in (results, models))
    done.warnings = [w for one in chain(*done.reports.values(), done.done.values()) for w in one.warnings]
    done.steps = [[report.local_steps for report in reports] for _, reports in sorted(done.reports.items())]
    return done


def are_equal(models):
    return all(torch.equal(one, models[0]) for one in models)


@pytest.mark.parametrize(
    ("steps", "rounds"),
    [
        ((3, 3, 3), [[2, 1]] * 3),
        ((2, 2, 3), [[2, 0], [2, 0], [2, 1]]),
        ((4, 1, 5), [[2, 2, 0], [1, 0, 0], [2, 2, 1]]),
        ((2, 4, 6), [[2], [2, 2], [2, 2, 2]]),
        ((2, 3, 4), [[2, 0], [2, 1], [2, 2]]),
    ],
)
def test_leaving_ends_an_unfinished_round_with_the_devices_that_have_finished(steps, rounds):
    for seed in range(2):
        assert run(lambda it: it.train(steps[it.device]), PLAIN | LINE, seed=seed).steps == rounds


def test_the_closing_round_is_averaged_and_charged_and_an_earlier_score_is_labelled():
    def body(it):
        it.train(3)
        it.peer.log(accuracy=0.5)
        sys.exit()

    done = run(body, PLAIN)
    for model in done.models:
        torch.testing.assert_close(model[0], 5 / 3 + 0.9**3 * (torch.linspace(-1, 1, 300) - 5 / 3))
    whole, short = done.reports[0]
    assert short.cost.compute_j == pytest.approx(whole.cost.compute_j / 2)
    assert short.scored_after == {"accuracy": 3}


def test_an_exception_starts_no_exchange():
    sent = []

    def body(it):
        it.train(1)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        run(body, PLAIN, lets_through=lambda *frame: sent.append(frame[-1].kind) or True)
    assert set(sent) == {Kind.MODEL}


def test_a_restored_model_outlasts_the_closing_round():
    def body(it):
        it.train(2)
        it.peer.log(accuracy=0.9)
        best = copy.deepcopy(it.model.state_dict())
        it.train(3)
        it.model.load_state_dict(best)
        return it.x

    done = run(body, IDEAL | DILOCO)
    assert are_equal(done.results + done.models)
    assert (done.reports[0][-1].metrics, done.reports[0][-1].scored_after) == ({"accuracy": 0.9}, {})


@pytest.mark.parametrize("sections", [{}, SERVER, {"aggregation": {"method": "gradient_tracking"}}], ids=str)
def test_a_device_that_stops_early_with_its_best_model_does_not_hold_the_others_back(sections):
    def body(it):
        it.train(2)
        best = copy.deepcopy(it.model.state_dict())
        it.train(48 if it.device else 3)
        if not it.device:
            it.model.load_state_dict(best)
        return best["weight"]

    done = run(body, IDEAL | sections)
    assert (torch.equal(done.models[0], done.results[0]), done.warnings) == (True, [])
    assert done.models[1].mean().item() == pytest.approx((1 + 4) / 2, abs=0.15)


def test_an_average_after_a_whole_round_changes_nothing():
    plain, called = (
        run(lambda it: it.train(4), {}),
        run(lambda it: (it.train(2), it.peer.average(), it.train(2)), {}),
    )
    assert called.ledgers() == plain.ledgers()
    assert all(map(torch.equal, called.models, plain.models))


def unequal_epochs(it):
    means = []
    for epoch in range(2):
        it.train(2 + 3 * it.device % 5)
        means.append(it.peer.mean(torch.tensor(epoch + it.device / 8)))
        it.peer.average(exact=True)
    return means


@pytest.mark.parametrize(
    "sections",
    [
        {},
        TWO_BITS,
        DILOCO,
        SERVER,
        IDEAL | {"aggregation": {"staleness_rounds": 2}, "device": {"cpu_hz": (1e6, 1e9, 1e8, 1e9)}},
        {"graph": {"kind": "random_pairs"}},
        *(
            pytest.param(one, marks=pytest.mark.long)
            for one in (
                DILOCO | TWO_BITS,
                SERVER | TWO_BITS | IDEAL,
                {"aggregation": {"kind": "server", "clusters": 2}},
                {"aggregation": {"kind": "ring"}},
                {"aggregation": {"method": "push_sum"}},
                IDEAL | {"aggregation": {"staleness_rounds": 2}, "graph": {"kind": "random_pairs"}},
                {"codec": {"parameters": "turns"}},
                {"radio": {"access": "csma"}},
                {"radio": {"rate": "adaptive"}},
                {"policy": {"kind": "tests.support.policies:triggered"}},
            )
        ),
    ],
    ids=str,
)
def test_unequal_epochs_end_with_the_same_means_and_model(sections):
    first, second = (run(unequal_epochs, sections | {"devices": 4}, seed=seed) for seed in range(2))
    assert first.results == [[0.1875, 1.1875]] * 4
    assert are_equal(first.models)
    assert list(map(sum, first.steps)) == [4, 10, 6, 12]
    assert (first.warnings, first.wall_s < 15) == ([], True)
    if "staleness" not in str(sections):
        assert are_equal(first.models + second.models)
        assert first.ledgers() == second.ledgers()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["gloo", "nccl"])
@pytest.mark.parametrize("sections", [LINE, LINE | TWO_BITS, DILOCO, SERVER], ids=str)
def test_ranks_have_the_same_bits(kind, sections):
    assert are_equal(run(unequal_epochs, sections, kind).models + run(unequal_epochs, sections).models)


def test_a_model_on_a_gpu_has_the_same_bits():
    def script(device):
        with StandIn(), (it := Script(device, GPU)).peer:
            unequal_epochs(it)
            models.append(it.x)

    models = run(unequal_epochs, LINE).models
    rehearse(scripted(**LINE), script=script)
    assert are_equal(models)


def test_an_exact_average_is_the_mean_and_pays_for_lost_packets():
    sections = {"devices": 4, "radio": {"snr": "given", "snr_db": 12}}
    before = run(lambda it: it.train(2), sections)
    after = run(lambda it: it.train(2), sections | {"aggregation": {"final_average": True}})
    assert are_equal(after.models)
    torch.testing.assert_close(after.models[0], torch.stack(before.models).mean(0))

    def added(name):
        old, new = (
            sum(getattr(k, name) for [r] in one.reports.values() for k in r.links.values())
            for one in (before, after)
        )
        return new - old

    assert added("packets_sent") == 2 * 3 * 20  # both ways on three links, with 15 values in a packet
    assert added("packets_resent") == added("packets_corrupted") > 0
    assert added("tx_air_s") == pytest.approx(added("rx_air_s"))
    assert after.air_s(0) - max(map(before.air_s, range(4))) == pytest.approx(added("tx_air_s"))
    assert all(after.joules(device) > before.joules(device) for device in range(4))


@pytest.mark.parametrize(
    "sections",
    [
        {"aggregation": {"correction": "outer"}},
        {"aggregation": {"method": "gradient_tracking"}},
        DILOCO | TWO_BITS,
        SERVER,
    ],
    ids=str,
)
def test_the_next_round_starts_from_the_exact_average_as_from_a_checkpoint(sections):
    def first(it):
        it.train(1)
        it.model.weight.data += it.device
        it.peer.average(exact=True)
        state = copy.deepcopy(it.peer.state_dict())
        it.train(2)
        return state

    sections = sections | {"radio": {"snr": "given", "snr_db": 12}}  # losses make the models differ
    whole = run(first, sections)
    again = run(lambda it: (it.peer.load_state_dict(whole.results[it.device]), it.train(2)), sections)
    assert all(map(torch.equal, whole.models, again.models))
    assert again.air_s(0) == whole.air_s(0)


@pytest.mark.parametrize(("steps", "means"), [(3, [None, 1.5, 1.5]), (2, [None, 1, 2])])
def test_a_finished_bridge_relays_or_its_absence_is_reported(steps, means):
    def body(it):
        it.train(steps if it.device == 0 else 6)
        return None if it.device == 0 else it.peer.mean(it.device)

    done = run(body, PLAIN | LINE)
    assert done.results == means
    assert ["could not reach" in line for line in done.warnings] == [True] * 2 * (steps == 2)


@pytest.mark.parametrize("then_averages", [False, True])
def test_a_device_that_omits_a_call_is_named(then_averages, capsys):
    def body(it):
        it.train(2)
        mean = it.peer.mean(it.device) if it.device != 2 else None
        it.train(2)
        if then_averages:
            it.peer.average()
        return mean

    done = run(body, PLAIN)
    assert (done.results, done.wall_s < 15) == ([0.5, 0.5, None], True)
    assert "waits in peer.mean(), while device 2 exchanges" in capsys.readouterr().err
    assert [line.startswith("device 2 reached") for line in done.warnings] == [True] * 2


@pytest.mark.parametrize("lost", ["every third", "a link", "one way"])
def test_lost_notices_are_repeated_or_take_another_route(lost):
    numbers = iter(range(10**6))

    def lets_through(sender, receiver, header):
        if header.kind is not Kind.NOTICE:
            return True
        if lost == "every third":
            return (number := next(numbers)) % 3 or number > 20
        return (sender, receiver) not in [(0, 1), *[(1, 0)] * (lost == "a link")]

    def body(it):
        it.train(2)
        mean = it.peer.mean(it.device)
        it.peer.average(exact=True)
        return mean

    done = run(body, PLAIN | {"devices": 4, "runtime": {"liveness_wall_s": 4}}, lets_through=lets_through)
    assert done.results == [fmean(range(4))] * 4
    assert are_equal(done.models)


def test_a_device_that_does_not_answer_is_left_out_with_a_warning():
    def lets_through(sender, receiver, header):
        return header.kind is not Kind.NOTICE or 2 not in (sender, receiver)

    sections = PLAIN | {"runtime": {"liveness_wall_s": 2}}
    done = run(lambda it: it.peer.mean(it.device), sections, lets_through=lets_through)
    assert done.results == [0.5, 0.5, 2]
    assert sum("left out device 2" in line for line in done.warnings) == 2


def test_a_diverged_model_is_left_out_but_a_diverged_number_is_not():
    def body(it):
        it.model.weight.data.fill_(value := [1, nan, 2][it.device])
        it.peer.average(exact=True)
        return it.peer.mean(value)

    done = run(body, PLAIN)
    assert all(map(isnan, done.results))
    assert are_equal([torch.full((1, 300), 1.5), *done.models])


def test_without_aggregation_and_alone_the_calls_stay_local(monkeypatch):
    done = run(unequal_epochs, {"aggregation": {"kind": "none", "final_average": True}})
    assert done.results == [[device / 8, 1 + device / 8] for device in range(3)]
    alone = Script(2)
    assert (unequal_epochs(alone), alone.peer.round) == (done.results[2], 2)
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    for wrong in ("1", None, torch.ones(2), [1.0]):
        with pytest.raises(BadInput, match="not a single number"):
            alone.peer.mean(wrong)


@pytest.mark.parametrize(
    ("section", "key", "value"), [("aggregation", "rule", "median"), ("radio", "kind", "analog")]
)
def test_robust_rules_and_the_analog_radio_refuse_only_the_exact_average(section, key, value, monkeypatch):
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    sections, named = {section: {key: value}}, f"{section}.{key} = {value}"
    assert (
        run(lambda it: it.train(1) or it.peer.average() or it.peer.mean(it.device), sections).results
        == [1] * 3
    )
    with pytest.raises(HearsayError, match=rf"exact=True.*{named}"):
        run(unequal_epochs, sections)
    with pytest.raises(ValueError, match=f"final_average.*{named}"):
        scripted(**sections | {"aggregation": sections.get("aggregation", {}) | {"final_average": True}})
