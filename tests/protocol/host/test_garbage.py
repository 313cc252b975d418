"""Frozen objects at the exit of a process."""

import subprocess
import sys

import pytest

PROGRAM = """\
import sys
from protocol.host.garbage import freeze_objects
class Cycle:
    def __del__(self, write=sys.stdout.write): write("collected")
sys.modules |= dict.fromkeys(sys.argv[1:], sys)
cycle = Cycle()
cycle.itself = cycle
del cycle
freeze_objects()
"""


@pytest.mark.parametrize(
    ("modules", "printed"), [([], ""), (["triton"], "collected")], ids=["plain", "triton"]
)
def test_they_are_collected_only_if_triton_would_report_them(modules, printed):
    assert subprocess.check_output([sys.executable, "-c", PROGRAM, *modules], text=True) == printed
