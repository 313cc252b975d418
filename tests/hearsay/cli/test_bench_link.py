"""`hearsay bench latency --link`: the times that it predicts, against calculations by hand."""

import json
from dataclasses import replace

import pytest

from coordinator.results.history.history import history
from coordinator.results.log.events import Edge, Ended, Scheduled
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.link import WIRE_BYTES_PER_BYTE, Link, parse_link
from hearsay.bench.prediction import predict, require_predictable
from hearsay.bench.traffic import traffic_of
from protocol.errors import BadInput
from tests.support.bench_records import experiment_with, make_measurement, make_started
from tests.support.builders import make_link, make_report
from tests.support.runs import NUM_PARAMETERS, SMALL

MODEL_BYTES = 400_000
DELAY_S = 0.01
LINK = Link(rate_bits_per_s=8 * MODEL_BYTES * WIRE_BYTES_PER_BYTE, delay_wall_s=DELAY_S)
"""A model takes one second."""
RING = {device: {(device + 1) % 4: 1, (device - 1) % 4: 1} for device in range(4)}
STAR = {0: {1: 1, 2: 1, 3: 1}, 1: {0: 1}, 2: {0: 1}, 3: {0: 1}}
CHAIN = {0: {1: 1}, 1: {0: 1, 2: 1}, 2: {1: 1}}


def traffic(models, *, attempts=1, model_bytes=MODEL_BYTES, **schedule):
    """Return the traffic of a run; models: sender -> receiver -> the models that it gets in a round."""
    costs = {"joules": 0, "tx_joules": 0, "air_s": 0, "alternatives_j": {}}
    pairs = {(min(a, b), max(a, b)) for a in models for b in models[a]}
    edges = tuple(Edge(devices=pair, weight=0.5, mean_snr_db=(9, 9), packet_loss=(0, 0)) for pair in pairs)
    events = [make_started(len(models), num_parameters=model_bytes // 4, edges=edges)]
    events += [Scheduled(round=0, reason="", **costs, **schedule)] if schedule else []
    for round_ in range(WARMUP_ROUNDS + 3):
        factor = 1 if WARMUP_ROUNDS <= round_ < WARMUP_ROUNDS + 2 else 9  # the other rounds must not count
        for device, sent in models.items():
            links = {n: make_link(packets_sent=int(100 * one), attempts=attempts) for n, one in sent.items()}
            num_bytes = int(factor * model_bytes * sum(sent.values()))
            events.append(make_report(device, round_, links=links, bytes_sent=num_bytes))
    return traffic_of(history([*events, Ended(how="finished", rounds=(8,) * len(models), wall_s=1.0)]), 3)


def ideal(*settings):
    return experiment_with("devices=4", "radio.kind=ideal", *settings)


CASES = {
    "gossip": (RING, {}, (), 2 + DELAY_S),
    "gossip into one host": ({0: {1: 1}, 1: {0: 1}, 2: {0: 1}, 3: {0: 1}}, {}, (), 3 + DELAY_S),
    "acknowledged gossip": (RING, {"attempts": 3}, ("radio.kind=digital",), 2 + 6 * DELAY_S),
    "server": (STAR, {}, ("method=fedavg",), 6 + 2 * DELAY_S),
    "ring": (
        {device: {(device + 1) % 4: 1.5} for device in range(4)},
        {"aggregation": "ring", "order": (0, 1, 2, 3)},
        ("aggregation.kind=ring",),
        1.5 + 6 * DELAY_S,
    ),
    "tree of one chunk": (
        CHAIN,
        {"aggregation": "tree", "parents": (-1, 0, 1)},
        ("method=diloco", "aggregation.chunks=1"),
        4 + 4 * DELAY_S,
    ),
    "tree of eight chunks": (
        STAR,
        {"aggregation": "tree", "parents": (-1, 0, 0, 0)},
        ("method=diloco",),
        3 * 9 / 8 + 2 * DELAY_S,
    ),
    "no exchange": ({0: {}, 1: {}}, {}, (), 0),
}


@pytest.mark.parametrize("name", CASES)
def test_time_of_an_exchange(name):
    models, options, settings, expected_s = CASES[name]
    assert traffic(models, **options).wall_s(ideal(*settings), LINK) == pytest.approx(expected_s)


@pytest.mark.parametrize(("model_bytes", "num_laps"), [(400_000, 1), (4_000_000, 2)])
def test_chunks_of_a_large_model_wait_for_earlier_ones(model_bytes, num_laps):
    found = traffic(CHAIN, model_bytes=model_bytes, aggregation="tree", parents=(-1, 0, 1))
    wall_s = found.wall_s(ideal("method=diloco"), parse_link("1000gbit,1s"))
    assert wall_s == pytest.approx(4 * num_laps, rel=1e-3)


def predicted(*settings, link=LINK, **changes):
    """Return the predictions for gossip whose rounds take 2 s, of which 1.5 s are five steps."""
    usual = {"round_period_wall_s": 2, "local_steps": 5, "projected_wall_s": 210}
    one, found = make_measurement(0, **(usual | changes)), traffic(RING)
    rounds = [replace(each, work_wall_s=2, step_wall_s=1.5 / one.local_steps) for each in found.rounds]
    experiment = ideal("runtime.site_files=local", *settings)
    return {p.override: p for p in predict(one, replace(found, rounds=rounds), experiment, link, 100)}


def test_waits_on_this_host_do_not_count():
    assert predicted(round_period_wall_s=9)[""].period_wall_s == pytest.approx(4 + DELAY_S)


@pytest.mark.parametrize("every", [1, 4])
def test_the_averaged_model_costs_an_upload_of_each_device(every):
    uploading = (
        "runtime.site_files=coordinator",
        "runtime.checkpoint_every=0",
        f"training.evaluate_every={every}",
    )
    found = predicted(*uploading, "training.evaluate=mean", "codec.kind=rotated")
    without = predicted(*uploading, "codec.kind=rotated")[""]
    added_s = (4 + 2 * DELAY_S) / every  # four models share the link of the coordinator
    assert found[""].period_wall_s == pytest.approx(without.period_wall_s + added_s)
    assert found["training.evaluate=split"].period_wall_s == without.period_wall_s


@pytest.mark.parametrize(
    ("settings", "shown_s"),
    [
        ((), 5),
        (("training.evaluate=mean",), 2),  # the other three devices upload for a second each
        (("method=fedavg",), 0),  # the server evaluates while its models travel
        (("method=fedavg", "training.evaluate=all"), 5),
    ],
)
def test_one_device_evaluates_while_the_others_use_the_link(settings, shown_s):
    settings = ("runtime.site_files=coordinator", "runtime.checkpoint_every=0", *settings)
    periods_s = [predicted(*settings, evaluation_wall_s=one)[""].period_wall_s for one in (0, 5)]
    assert periods_s[1] - periods_s[0] == pytest.approx(shown_s)


def test_checkpoints_that_travel_bound_the_period():
    found = predicted(
        "runtime.site_files=coordinator", "runtime.checkpoint_every=1", link=parse_link("1mbit,0s")
    )
    model_s = 8 * MODEL_BYTES * WIRE_BYTES_PER_BYTE / 1e6
    assert found[""].period_wall_s == pytest.approx(4 * model_s, rel=0.15)
    assert found["runtime.site_files=local"].period_wall_s == pytest.approx(2 + 2 * model_s)


def test_automatic_checkpoints_become_rare_after_one_wait():
    link = parse_link("100kbit,0s")  # the four checkpoints need 137 s, and a round with this codec 6 s
    with_them = predicted("runtime.site_files=coordinator", "codec.kind=rotated", link=link)[""]
    added_s = 100 * (with_them.period_wall_s - predicted("codec.kind=rotated", link=link)[""].period_wall_s)
    assert 120 < added_s < 2 * 137


def test_the_projection_has_the_final_average_and_the_last_uploads():
    def total_s(*settings):
        return predicted("runtime.checkpoint_every=0", *settings)[""].projected_wall_s

    plain_s = total_s("aggregation.final_average=false")
    # On a ring of four, two models go to device 0 and back over each of two hops.
    assert total_s("aggregation.final_average=true") - plain_s == pytest.approx(4 * (2 + DELAY_S))
    uploaded_s = total_s("aggregation.final_average=false", "runtime.site_files=coordinator")
    assert uploaded_s - plain_s == pytest.approx(4 + 2 * DELAY_S)


def test_overlap_hides_the_training_time_and_codecs_shorten_the_transfer():
    found = predicted()
    periods_s = {name: one.period_wall_s - DELAY_S for name, one in found.items()}
    expected_s = {
        "": 4,
        "aggregation.overlap_steps=5": 2.5,
        "codec.kind=int8": 2.5,
        "codec.kind=rotated": 2.125,
    }
    assert periods_s == pytest.approx(expected_s, rel=0.01)  # packets also have scales
    assert found[""].projected_wall_s == pytest.approx(210 + 100 * (2 + DELAY_S))
    assert predicted("aggregation.overlap_steps=2")[""].period_wall_s == pytest.approx(4 + DELAY_S - 0.6)


def test_overlap_is_suggested_for_only_as_many_steps_as_the_exchange_lasts():
    found = predicted(link=parse_link("1000gbit,500ms"))  # a step takes 0.3 s
    assert found["aggregation.overlap_steps=2"].link_wall_s == 0


def test_overlap_may_last_for_all_steps_of_the_local_epochs():
    found = predicted("training.local_epochs=1", local_steps=50)
    assert found["aggregation.overlap_steps=50"].link_wall_s == pytest.approx(0.5 + DELAY_S)


@pytest.mark.parametrize("every", [1, 4])
def test_validation_adds_round_trips_that_overlap_does_not_hide(every):
    settings = ("validation.fraction=0.1", f"validation.every_rounds={every}")
    found = predicted(*settings, link=parse_link("1000gbit,500ms"))
    validation_s = 4 * 0.5 / every  # two hops to device 0, and back
    assert found[""].link_wall_s == pytest.approx(0.5 + validation_s, rel=1e-3)
    assert found["aggregation.overlap_steps=2"].link_wall_s == pytest.approx(validation_s)


def test_secure_sums_are_not_predicted_as_gossip():
    with pytest.raises(BadInput, match=r"cannot predict a run with aggregation\.secure"):
        require_predictable(ideal("aggregation.secure=true", "runtime.site_files=local"))


def test_only_changes_that_are_possible_and_faster_are_shown():
    assert set(predicted("codec.kind=rotated", "aggregation.overlap_steps=5")) == {""}
    assert not any(name.startswith("codec") for name in predicted("method=sparseloco"))


@pytest.mark.parametrize(
    ("text", "rate", "delay_s"),
    [("100mbit,40ms", 1e8, 0.04), ("2.5 Gbit/s, 150us", 2.5e9, 150e-6), ("64kbit,0s", 64e3, 0)],
)
def test_links_are_read(text, rate, delay_s):
    assert dict(parse_link(text)) == pytest.approx({"rate_bits_per_s": rate, "delay_wall_s": delay_s})


@pytest.mark.parametrize(
    "text",
    [
        "",
        "100mbit",
        "40ms,100mbit",
        "100,40",
        "100MB,40ms",
        "0mbit,1ms",
        "-1mbit,1ms",
        "1mbit,11s",
        "nanmbit,1ms",
        "1mbit,1ms,1%",
        "9" * 400 + "mbit,1ms",
    ],
)
def test_bad_links_are_refused(text):
    with pytest.raises(BadInput, match=r"^--link [^\n]*: (expected|the rate|the delay)[^\n]*$"):
        parse_link(text)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("--compose",), "--link, --compose"),
        (("--transport", "gloo"), "--link predicts only tcp"),
        (("--method", "adpsgd"), "cannot predict a run with aggregation.staleness_rounds"),
        (("--method", "hierfavg"), "cannot predict a run with aggregation.clusters"),
    ],
)
def test_what_cannot_be_predicted_is_refused(shell, tmp_path, words, reason):
    code, stdout, stderr = shell(
        "bench", "latency", "--quick", "--link", "1mbit,1ms", "--out", tmp_path / "out", *words
    )
    assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)
    assert reason in stderr
    assert not (tmp_path / "out").exists()


def test_a_real_run_gives_bytes_evaluations_and_rounds(shell, tmp_path):
    (tmp_path / "a.toml").write_text(SMALL)
    options = ("--devices", "3", "--radio", "ideal", "--method", "fedavg", "--rounds", "2", "--repeats", "1")
    options += ("--set", "runtime.checkpoint_every=0")
    code, stdout, stderr = shell(
        "bench",
        "latency",
        tmp_path / "a.toml",
        *options,
        "--link",
        "1mbit,1s",
        "--json",
        "--out",
        tmp_path / "out",
    )
    assert code == 0, stderr
    assert "Predicted, not measured" in stderr
    [measured] = json.loads(stdout)["cases"][0]["measurements"]
    assert 0 < measured["evaluation_wall_s"] < measured["projected_wall_s"]
    assert measured["training_wall_s"] > 0
    transfer_s = 4 * 32 * NUM_PARAMETERS * WIRE_BYTES_PER_BYTE / 1e6
    assert measured["predictions"][0]["link_wall_s"] - 2 == pytest.approx(transfer_s, rel=0.05)  # and headers
