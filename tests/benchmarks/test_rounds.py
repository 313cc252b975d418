"""The comparison of rounds passes its cases to both checkouts as files, which are checked strictly."""

import pytest
import tomli_w

import hearsay
from benchmarks.rounds import GOALS
from hearsay.bench.cases import Case, settings


@pytest.mark.parametrize(("params", "transport", "radio"), GOALS)
def test_each_case_is_a_valid_file(params, transport, radio, tmp_path):
    case = Case(devices=8, params=params, transport=transport, radio=radio)
    file = tmp_path / "benchmark.toml"
    file.write_text(tomli_w.dumps(settings(case, 10)))
    assert hearsay.load_experiment(file).radio.kind == radio
