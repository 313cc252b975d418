"""Tables of a plan: which values they show, and which they omit."""

import json
import re
from math import isnan

import pytest
from rich.console import Console

import hearsay.planning.plan
from hearsay.planning.overview import plan_tables


def printed(plan):
    """Return the printed lines of a plan, with single spaces."""
    console = Console(width=200)
    with console.capture() as captured:
        console.print(*plan_tables(plan), sep="\n")
    return [" ".join(line.replace("│", " ").split()) for line in captured.get().splitlines()]


@pytest.mark.parametrize(
    ("settings", "placed"),
    [
        ((), True),
        (("radio.snr=given",), False),
        (("radio.snr=given", "graph.kind=geometric", "graph.radius_m=150"), True),
    ],
)
def test_distances(planned, settings, placed):
    plan = planned(*settings)
    assert all((link.distance_m is not None) == placed for link in plan.links)
    assert any("distance" in line for line in printed(plan)) == placed


@pytest.mark.parametrize(
    ("codec", "exact"), [("float32", "yes"), ("float16", "to float16"), ("fp8", "to fp8")]
)
def test_exactness_by_codec(planned, codec, exact):
    table = [line.split() for line in printed(planned(f"codec.kind={codec}"))]
    [ring] = [words for words in table if words[:1] == ["ring"]]
    assert " ".join(ring[6:]) == exact


@pytest.mark.parametrize("kind", ["gossip", "tree", "ring"])
@pytest.mark.parametrize("clock", ["virtual", "wall"])
def test_ideal_radio(planned, kind, clock):
    plan = planned("radio.kind=ideal", f"aggregation.kind={kind}", f"runtime.clock={clock}")
    text = "\n".join([*printed(plan), repr(plan)])
    assert not re.search(r"SNR|distance|packet|airtime|superframe|\b0 J", text)
    assert ("simulated" in text) == ("(J)" in text) == (clock == "virtual")
    assert "bytes per frame" in text
    assert kind == "gossip" or f"\n{kind}: " in text
    assert all(map(isnan, plan.links[0].mean_snr_db + plan.links[0].mean_sinr_db))
    assert json.loads(plan.model_dump_json())["links"][0]["mean_snr_db"] == [None, None]


def test_duration_of_a_round(planned):
    plan = planned()
    assert plan.run.air_s > plan.rounds * plan.round_air_s  # devices wait for their slots
    assert f"simulated time per round (s) {plan.run.air_s / plan.rounds:.4g}" in printed(plan)


def test_totals_and_warnings_come_first(planned):
    plan = planned("training.calibration_rounds=3")
    lines = printed(plan)
    assert lines[2:5] == [
        "predicted totals",
        f"energy, all devices (J) {plan.run.joules:.4g}",
        f"simulated time (s) {plan.run.air_s:.2f}",
    ]
    assert lines.index(f"warning: {plan.warnings[0]}") < lines.index("local steps and costs per device")


def test_warnings_of_unplanned_costs(planned):
    small, calibration = planned("training.batch_size=500", "training.calibration_rounds=3").warnings
    assert small.startswith("training.batch_size = 500: devices with fewer samples")
    assert calibration.startswith("training.calibration_rounds = 3: their additional cost is")


@pytest.mark.parametrize(
    ("settings", "num_warnings", "weights"),
    [((), 1, "equal"), (("training.device_weights=samples",), 0, "by samples, 0.206 to 2.07")],
)
def test_device_weights(planned, monkeypatch, settings, num_warnings, weights):
    described = hearsay.planning.plan.describe(None).model_copy(
        update={"samples_per_class": ((22,), (77,), (221,))}
    )
    monkeypatch.setattr("hearsay.planning.plan.describe", lambda experiment: described)
    plan = planned("training.batch_size=16", *settings)
    assert len(plan.warnings) == num_warnings
    assert all("devices have 22 to 221 samples but the same weight" in warning for warning in plan.warnings)
    assert f"device weights {weights}" in printed(plan)
