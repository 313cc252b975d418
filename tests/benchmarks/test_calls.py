"""The count of calls is that of one round of one device."""

import pytest

from benchmarks.calls import case_settings, count_round
from coordinator.control.interrupt import Interrupt
from protocol.wire.frame import HEADER_BYTES
from tests.support import ROOT

MODEL = """\
import cmath, torch

def leaf():
    cmath.phase(1)

class Model(torch.nn.Linear):
    def forward(self, x):
        for _ in range(7):
            leaf()
        return super().forward(x)

def model():
    return Model(784, 10)
"""


@pytest.mark.long
@pytest.mark.processes
def test_known_calls_are_counted(tmp_path):
    (tmp_path / "own.py").write_text(MODEL)
    table = case_settings("ideal", devices=3) | {"model": {"kind": f"{tmp_path / 'own.py'}:model"}}
    counted = count_round(ROOT, table, 4, Interrupt())
    found = {(one.name, bool(one.file), one.in_round): one.count for one in counted.calls}
    assert (found["leaf", True, True], found["phase", False, True]) == (7, 7)
    assert counted.bytes_sent == 2 * (HEADER_BYTES + 4 * 7850)
