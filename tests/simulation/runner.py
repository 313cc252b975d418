"""Runs plans, and checks the invariants."""

from contextlib import contextmanager
from functools import partial

from tests.simulation.calls import calls_agree
from tests.simulation.coordinated import Local, Sites
from tests.simulation.drawing import draw_coordinated, with_buckets
from tests.simulation.scripts import Scripts, draw_sites
from tests.simulation.standalone import Standalone, draw_standalone

FLEETS = {"local": Local, "sites": Sites, "scripts": Scripts, "standalone": Standalone}
DRAW = (partial(draw_coordinated, mode="local"), draw_sites, draw_standalone)
"""Seeds use these in turn."""


def draw(seed):
    plan = DRAW[seed % len(DRAW)](seed)
    return with_buckets(plan) if seed % 4 == 3 else plan


@contextmanager
def simulate(plan):
    """Run a plan, check all invariants, and yield its fleet for further checks."""
    with FLEETS[plan.mode].run(plan) as fleet:
        fleet.check()
        calls_agree(fleet)
        yield fleet
