"""Converts the events and results of the first release, which have other names."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import starmap
from math import cbrt
from pathlib import Path

from protocol.experiment.experiment import Experiment
from protocol.radio.hardware import fleet
from protocol.stored.formats.settings import FIRST_RELEASE, Object, convert_settings, current_key, renamed

_EVENT_NAMES = {
    "started": {"scheme": "radio"},
    "scheduled": {"scheme": "aggregation"},
    "report": {"heard": "links", "spent": "cost", "pilot": "calibration"},
}
_SCORE_NAMES = {"accuracy_mean": "score_mean", "accuracy_min": "score_worst"}
_CALIBRATION_BATCHES = 3
_DAMAGED = (ValueError, LookupError, TypeError, AttributeError, ArithmeticError)


class LogConverter:
    """Converts the lines of one event log, in their order."""

    def __init__(self, experiment: Experiment) -> None:
        self._experiment = experiment
        self._num_samples: Sequence[int] = ()

    def convert(self, line: bytes) -> bytes:
        """Return a line in today's format. A damaged one stays as it is, so that its reader names it."""
        try:
            event = json.loads(line)
            event = _renamed(event, _EVENT_NAMES.get(event["kind"], {}))
            if event["kind"] == "started":
                self._num_samples = event["num_samples"]
            elif event["kind"] == "report":
                metrics = {name: event.pop(name) for name in ("accuracy", "test_loss")}
                event["metrics"] = {name: value for name, value in metrics.items() if value is not None}
                event["local_steps"] = _local_steps(
                    event, self._experiment, self._num_samples[event["device"]]
                )
        except _DAMAGED:
            return line
        return json.dumps(event).encode() + b"\n"


def _local_steps(report: Object, experiment: Experiment, num_samples: int) -> int | None:
    """Return the local steps of a round, which were not logged; None if its costs do not tell them.

    c cycles at the frequency f take t = c / f and cost E = kappa f^2 c, so c^3 = E t^2 / kappa for any f.
    """
    training, cost = experiment.training, report["cost"]
    if report["loss"] is None:
        return 0
    if training.local_steps != "adaptive" and not experiment.budget.limited:
        return training.nominal_local_steps
    hardware = fleet(experiment)[report["device"]]
    if experiment.device.compute == "measured" or not hardware.cycles_per_sample:
        return None
    if kappa := hardware.switched_capacitance:
        cycles = cbrt(cost["compute_j"] * cost["compute_air_s"] ** 2 / kappa)
    else:  # nothing is saved by slowing down
        cycles = cost["compute_air_s"] * hardware.cpu_hz
    batches: int = round(cycles / hardware.cycles_per_sample / min(training.batch_size, num_samples))
    return batches - (_CALIBRATION_BATCHES if report.get("calibration") else 0)


def is_summary(stored: Object) -> bool:
    """Say whether the content of a `summary.json` is of this format."""
    return "accuracy_mean" in stored and "score_mean" not in stored


def summary(stored: Object) -> Object:
    """Convert the content of a `summary.json`: the score of every task was accuracy."""
    return stored | _renamed(stored, _SCORE_NAMES) if is_summary(stored) else stored


def sweep(record: Object) -> Object:
    """Convert the content of a `sweep.json`; raises ValueError if it is damaged.

    Releases up to 0.10 wrote the scores under their first names, too.
    """
    with _expected_fields():
        record = record if "score" in record else _with_current_settings(record)
        points = [_with_scores(point, "numbers") for point in record["points"]]
        cells = [_with_scores(cell, "estimates") for cell in record["cells"]]
    return record | {"points": points, "cells": cells}


def _with_current_settings(record: Object) -> Object:
    base = convert_settings(record["base"], FIRST_RELEASE)
    for section, name in (("graph", "file"), ("radio", "snr_file")):
        if isinstance(table := base.get(section), dict) and name in table:
            table[name] = Path(str(table[name])).name
    converted = record | {"base": base, "keys": list(map(current_key, record["keys"]))}
    for results in ("points", "cells"):
        converted[results] = [
            one | {"settings": dict(starmap(renamed, one["settings"].items()))} for one in record[results]
        ]
    return converted


def _with_scores(result: Object, field: str) -> Object:
    if not (numbers := result.get(field)):
        return result
    current = {name: value for name, value in numbers.items() if name not in _SCORE_NAMES}
    return result | {field: _renamed(numbers, _SCORE_NAMES) | current}


def bench(record: Object) -> Object:
    """Convert the content of a `bench.json`; raises ValueError if it is damaged.

    Releases up to 0.10 wrote the baseline under its first name, too.
    """
    names = {"floor_wall_s": "baseline_wall_s"}
    with _expected_fields():
        sizes = [
            size | {"limits": [_renamed(one, names) for one in size["limits"]]} for size in record["sizes"]
        ]
        cases = [_with_sharing(case) if record["version"] == 2 else case for case in record["cases"]]
        return record | {"version": max(record["version"], 2), "sizes": sizes, "cases": cases}


def _with_sharing(case: Object) -> Object:
    """Mark a case of release 0.2 whose frames were large enough for shared memory, and stayed on one host."""
    is_uncounted = all(
        "large_payload_bytes" not in one and not one.get("round_trip_wall_s") for one in case["measurements"]
    )
    is_local_zmq = (case["case"]["transport"], case["case"].get("launcher", "local")) == ("zmq", "local")
    return case | {"has_uncounted_sharing": is_uncounted and is_local_zmq and case["frame_bytes"] >= 2**16}


def _renamed(fields: Object, names: dict[str, str]) -> Object:
    return {names.get(name, name): value for name, value in fields.items()}


@contextmanager
def _expected_fields() -> Iterator[None]:
    try:
        yield
    except _DAMAGED as error:
        raise ValueError("a field is missing or damaged") from error
