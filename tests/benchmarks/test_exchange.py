"""The time of an exchange is measured in the sources that were named, and leaves out the training."""

from argparse import ArgumentTypeError

import pytest

from benchmarks.calls import case_settings
from benchmarks.exchange import time_exchanges
from benchmarks.support.checkouts import in_turns, parse_checkout
from coordinator.control.interrupt import Interrupt
from tests.support import ROOT

MODEL = """\
import time, torch

class Model(torch.nn.Linear):
    def forward(self, x):
        end_s = time.thread_time() + 0.02
        while time.thread_time() < end_s:
            pass
        return super().forward(x)

def model():
    return Model(784, 10)
"""


def test_every_other_repeat_is_reversed():
    assert "".join(in_turns("abc", 3)) == "abccbaabc"


def test_a_folder_without_sources_is_refused(tmp_path):
    assert parse_checkout(str(ROOT)) == ROOT.resolve()
    with pytest.raises(ArgumentTypeError, match="not a checkout"):
        parse_checkout(str(tmp_path))


@pytest.mark.long
@pytest.mark.processes
def test_training_counts_for_the_round_alone(tmp_path):
    (tmp_path / "own.py").write_text(MODEL)
    table = case_settings("digital", devices=3) | {"model": {"kind": f"{tmp_path / 'own.py'}:model"}}
    times = time_exchanges(ROOT, table | {"rounds": 7}, Interrupt())
    assert 0 < times.exchange_s <= times.round_s - 0.02
