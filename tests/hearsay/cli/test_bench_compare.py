"""Comparison of benchmarks: Welch's test, error rates by simulation, and records that cannot be compared."""

import json
import re
from io import StringIO

import numpy as np
import pytest
from rich.console import Console
from scipy import stats

from hearsay.bench.comparison.compare import QUANTITIES, compare_records
from hearsay.bench.comparison.table import comparison_table
from hearsay.bench.comparison.welch import ratios_of, real
from hearsay.bench.record import SizeRecord, read, write
from protocol.errors import BadInput
from tests.support import ROOT
from tests.support.bench_records import (
    CASES,
    drawn_record,
    make_case,
    make_limits,
    make_measurement,
    make_record,
)

NAMES = ("a.json", "b.json")
Z_99 = 2.576


def share_limit(share, n):
    """Return the upper limit (99.5 %) of an observed share in n trials with this probability."""
    return share + Z_99 * np.sqrt(share * (1 - share) / n)


@pytest.mark.parametrize("sizes", [(3, 3), (2, 5)])
def test_ratio_uses_welchs_test(sizes):
    rng = np.random.default_rng(sum(sizes))
    a, b = (rng.lognormal(sigma=0.1, size=size) for size in sizes)
    [found] = ratios_of([(a.tolist(), b.tolist())])
    expected = stats.ttest_ind(np.log(b), np.log(a), equal_var=False)
    low, high = expected.confidence_interval(0.95)
    assert found.p == pytest.approx(expected.pvalue, rel=1e-9)
    assert (found.low, found.high) == pytest.approx((np.exp(low), np.exp(high)), rel=1e-9)
    assert found.ratio == pytest.approx(np.exp(np.log(b).mean() - np.log(a).mean()))


def test_ratio_without_variance():
    equal, different = ratios_of([([2.0, 2.0], [2.0, 2.0]), ([2.0, 2.0], [3.0, 3.0])])
    assert equal.p == 1
    assert (different.ratio, different.p) == (pytest.approx(1.5), 0)


def test_quantities_may_differ_in_their_repeats():
    """With one constant side and two repeats on the other, t = 2 follows Cauchy's distribution."""
    short, longer = ([1.0, 1.0], np.exp([0.1, 0.3]).tolist()), ([1.0, 1.1, 1.3], [2.0, 2.1, 2.3, 2.2])
    found, other, constant = ratios_of([short, longer, ([2.0, 2.0], [2.0, 2.0, 2.0])])
    half = 0.1 * np.tan(0.475 * np.pi)
    assert np.log([found.ratio, found.low, found.high]) == pytest.approx([0.2, 0.2 - half, 0.2 + half])
    assert found.p == pytest.approx(1 - 2 * np.arctan(2) / np.pi)
    assert vars(other) == pytest.approx(vars(ratios_of([longer])[0]))
    assert vars(constant) == pytest.approx({"ratio": 1, "low": 1, "high": 1, "p": 1})


def test_benjamini_hochberg_procedure():
    p = [0.041, 0.008, 0.039, 0.001, 0.2]  # by hand: 0.001 <= 0.01, 0.008 <= 0.02, 0.039 > 0.03, 0.041 > 0.04
    assert real(p) == [False, True, False, True, False]
    rng = np.random.default_rng(1)
    for _ in range(20):
        p = rng.uniform(size=30) ** 3
        assert real(p.tolist()) == (stats.false_discovery_control(p) <= 0.05).tolist()


def test_false_positive_rate():
    """As in a default benchmark: 24 cases in three repeats, and six baselines of four cases each."""
    rng, n, pairs = np.random.default_rng(2), 1000, []
    for _ in range(n):
        baselines = 0.05 * rng.standard_normal((2, 6, 1, 1, 3))
        numbers = np.exp(0.05 * rng.standard_normal((2, 6, 4, 1, 3)) - baselines).reshape(2, 24, 3)
        pairs += numbers.transpose(1, 0, 2).tolist()
    claims = sum(any(real(p)) for p in np.reshape([ratio.p for ratio in ratios_of(pairs)], (n, 24)))
    assert claims / n <= share_limit(0.05, n)
    assert claims  # a test without any false positive would be too strict


def test_drift_is_no_difference():
    """50 comparisons of 96 values each."""
    n = 50
    found = [
        compare_records(drawn_record(seed), drawn_record(1000 + seed, drift=1.3), names=NAMES)
        for seed in range(n)
    ]
    times = [[d for d in one.differences if d.quantity != "memory"] for one in found]
    assert sum(any(d.real for d in one.differences) for one in found) / n <= share_limit(0.05, n)
    # Times are relative to their baseline, so the drift of 30 % cancels. The noise is 5 % / sqrt(3).
    assert np.mean([np.log(d.ratio) for one in times for d in one]) == pytest.approx(0, abs=0.01)


def test_difference_of_20_percent_is_found():
    """Six of 24 cases are slower, in five repeats that vary by 3 %."""
    slower = dict.fromkeys(CASES[::4], 1.2)
    hits = claims = false = 0
    n = 20
    for seed in range(n):
        a, b = (
            drawn_record(seed, repeats=5, std=0.03),
            drawn_record(500 + seed, repeats=5, std=0.03, slower=slower),
        )
        found = {(d.case, d.quantity) for d in compare_records(a, b, names=NAMES).differences if d.real}
        right = {(case, "round") for case in slower}
        hits += len(found & right)
        claims, false = claims + len(found), false + len(found - right)
    assert hits >= 0.9 * n * len(slower)
    assert false / claims <= share_limit(0.05, claims)


def test_difference_names_size_and_stage():
    [case, *_] = CASES
    baselines = [SizeRecord(size=case.size, limits=tuple(map(make_limits, range(3))))]

    def record(train_s):
        measurements = []
        for repeat, vary in enumerate((0.99, 1, 1.01)):
            plain = make_measurement(repeat, (0.01 + train_s) * vary)
            stages = plain.all_devices.stages | {"train": plain.all_devices.round}
            times = plain.all_devices.model_copy(update={"stages": stages})
            measurements.append(plain.model_copy(update={"all_devices": times}))
        return make_record([make_case(case, measurements)], baselines)

    compared = compare_records(record(0.01), record(0.02), names=NAMES)
    assert [d.quantity for d in compared.differences] == list(QUANTITIES)
    assert [d.real for d in compared.differences] == [True, False, False, False]
    of_round = compared.differences[0]
    assert (of_round.a, of_round.b, of_round.ratio) == pytest.approx((0.02, 0.03, 1.5))
    assert 1 < of_round.low < 1.5 < of_round.high
    assert of_round.where == "train: 20 to 30 ms"
    console = Console(width=200, file=StringIO())
    console.print(comparison_table(compared))
    text = console.file.getvalue()
    assert "B is slower (train: 20 to 30 ms)" in text
    assert "1 of 4 differences are significant" in text
    assert "DIFFERENT MACHINES" not in text


def test_different_cases_and_machines():
    a, b = drawn_record(1), drawn_record(2)
    once = b.cases[0].model_copy(update={"measurements": b.cases[0].measurements[:1]})
    other = b.environment.model_copy(update={"machine": "another processor"})
    b = b.model_copy(update={"cases": (once, *b.cases[1:-1]), "environment": other})
    compared = compare_records(a, b, names=NAMES)
    assert {d.case for d in compared.differences} == set(CASES[1:-1])
    assert compared.left_out == (str(CASES[0]), str(CASES[-1]))
    assert not compared.same_machine
    assert compared.repeats == (3, 3)
    assert comparison_table(compared).caption.count("DIFFERENT MACHINES: A a processor") == 1


def measured_over(transport, ways):
    case = CASES[0].model_copy(update={"transport": transport})
    repeats = [make_measurement(r, 0.02 + r / 1000, large_payload_bytes=ways) for r in range(3)]
    return make_record([make_case(case, repeats)], file="mine.toml")


@pytest.mark.parametrize(
    ("transport", "before", "after"),
    [("gloo", "shared memory (gloo)", "gloo"), ("zmq", "shared memory", "zmq")],
)
def test_different_paths_are_named(transport, before, after):
    shared = measured_over(transport, {"shared_memory": 9, "tcp_clear": 1})
    compared = compare_records(shared, measured_over(transport, {"tcp_clear": 10}), names=NAMES)
    assert compared.warnings == (f"DIFFERENT path: {before} in A, {after} in B",)
    assert set(comparison_table(compared).columns[2].cells) == {f"{before} / {after}"}
    same = compare_records(shared, shared, names=NAMES)
    assert (same.warnings, same.differences[0].path) == ((), before)


@pytest.mark.parametrize(
    ("release", "frame_bytes", "path"),
    [(1, 2**16, "zmq"), (2, 2**16 - 1, "zmq"), (2, 2**16, "shared memory")],
)
def test_path_of_releases_that_did_not_count_it(tmp_path, release, frame_bytes, path):
    stored = json.loads((ROOT / f"tests/releases/stored/format{release}/bench/bench.json").read_text())
    stored["cases"][0]["frame_bytes"] = frame_bytes
    (tmp_path / "bench.json").write_text(json.dumps(stored))
    assert read(tmp_path).cases[0].labelled.transport == path


NOTHING = {
    "other rounds": (
        lambda b: {"rounds": 20},
        "20 rounds per run .*; measure one again with the same --rounds",
    ),
    "no case in common": (
        lambda b: {"cases": ()},
        "no case in common with a.json, which has 4 devices, 100k, zmq, ideal and 23 more; measure one again",
    ),
    "one repeat": (
        lambda b: {
            "cases": [c.model_copy(update={"measurements": c.measurements[:1]}) for c in b.cases],
        },
        "no case has repeats in both; measure with --repeats 3",
    ),
    "no baseline": (lambda b: {"sizes": ()}, "no case has repeats in both"),
}


@pytest.mark.parametrize("fault", NOTHING)
def test_incomparable_records_are_refused(fault):
    change, what = NOTHING[fault]
    b = drawn_record(2)
    with pytest.raises(BadInput, match=what) as refused:
        compare_records(drawn_record(1), b.model_copy(update=change(b)), names=NAMES)
    assert "\n" not in str(refused.value)


def test_compare_command(shell, tmp_path):
    files = [tmp_path / name for name in NAMES]
    for seed, file in enumerate(files):
        write(drawn_record(seed, std=0.001, slower={CASES[0]: 1 + seed}), file)
    code, stdout, stderr = shell("bench", "compare", *files)
    assert (code, stderr) == (0, "")
    assert re.search(r"4 │ 100k\s+│ zmq\s+│ ideal\s+│ round .* B is slower", stdout)
    assert "1 of 96 differences are significant" in stdout
    code, stdout, _ = shell("bench", "compare", files[0], files[0], "--json")
    assert code == 0
    assert not any(d["real"] for d in json.loads(stdout)["differences"])
    code, stdout, stderr = shell("bench", "compare", files[0], tmp_path / "none.json")
    assert (code, stdout, len(stderr.splitlines())) == (2, "", 1)


def test_cases_of_another_method_are_not_compared():
    b = drawn_record(2)
    cases = [
        one.model_copy(update={"case": one.case.model_copy(update={"method": "diloco"})}) for one in b.cases
    ]
    with pytest.raises(BadInput, match=r"no case in common .* make the change with --set$"):
        compare_records(drawn_record(1), b.model_copy(update={"cases": tuple(cases)}), names=NAMES)


@pytest.mark.parametrize(("std", "is_marked"), [(0.01, False), (0.2, True)])
def test_verdict_without_a_baseline_is_marked_if_noisy(std, is_marked):
    a, b = (
        drawn_record(seed, std=std, slower={CASES[0]: factor}).model_copy(
            update={"file": "e.toml", "sizes": ()}
        )
        for seed, factor in ((1, 1), (2, 1000))
    )
    console = Console(width=250, file=StringIO())
    console.print(comparison_table(compare_records(a, b, names=NAMES)))
    verdict = re.search("B is slower.*", console.file.getvalue())[0]
    assert ("but NOISY" in verdict) == is_marked


def test_noise_marks_only_the_times_of_its_case():
    quiet = drawn_record(1, std=0.01).model_copy(update={"file": "e.toml", "sizes": ()})
    noisy_case = drawn_record(2, std=0.5).cases[0]
    mixed = quiet.model_copy(update={"cases": (noisy_case, *quiet.cases[1:])})
    for records in ((quiet, mixed), (mixed, quiet)):
        differences = compare_records(*records, names=NAMES).differences
        marked = {(one.case, one.quantity) for one in differences if one.is_noisy}
        assert marked == {(noisy_case.case, name) for name in ("round", "start-up", "processor")}
