"""Runs plans, and checks the invariants."""

from contextlib import contextmanager
from functools import partial

from tests.simulation.calls import calls_agree
from tests.simulation.coordinated import Local, Sites
from tests.simulation.drawing import draw_coordinated
from tests.simulation.scripts import Scripts, draw_sites
from tests.simulation.standalone import Standalone, draw_standalone

FLEETS = {"local": Local, "sites": Sites, "scripts": Scripts, "standalone": Standalone}
DRAW = (partial(draw_coordinated, mode="local"), draw_sites, draw_standalone)
"""Seeds use these in turn."""


def draw(seed):
    return DRAW[seed % len(DRAW)](seed)


@contextmanager
def simulate(plan):
    """Run a plan, check all invariants, and yield its fleet for further checks."""
    with FLEETS[plan.mode].run(plan) as fleet:
        fleet.check()
        calls_agree(fleet)
        yield fleet
