"""Runs plans, and checks the invariants."""

from contextlib import contextmanager
from functools import partial

from tests.simulation import interruptions
from tests.simulation.calls import calls_agree
from tests.simulation.coordinated import Local, Sites
from tests.simulation.drawing import (
    draw_coordinated,
    with_buckets,
    with_impatient_server,
    with_sleeping_clients,
    with_timed_rounds,
)
from tests.simulation.invariants import timed_rounds_end_early
from tests.simulation.scripts import Scripts, StandaloneScripts, draw_sites
from tests.simulation.standalone import Standalone, draw_standalone

FLEETS = {
    "local": Local,
    "sites": Sites,
    "scripts": Scripts,
    "standalone": Standalone,
    "standalone_scripts": StandaloneScripts,
}
DRAW = (partial(draw_coordinated, mode="local"), draw_sites, draw_standalone)
"""Seeds use these in turn."""


def draw(seed, *, is_impatient=False):
    """Return the plan of a seed. is_impatient: whether every plan with a coordinator gets such a server."""
    plan = DRAW[seed % len(DRAW)](seed)
    if plan.mode != "standalone" and (is_impatient or seed % 5 == 4):
        plan = with_impatient_server(plan)
    if seed % 7 == 6:
        plan = with_timed_rounds(plan)
    return with_buckets(plan) if seed % 4 == 3 else plan


def draw_sleeping(seed):
    """Return a plan whose idle clients sleep."""
    plan = with_sleeping_clients(draw_coordinated(seed, "local"))
    return with_buckets(plan) if seed % 4 == 3 else plan


@contextmanager
def simulate(plan):
    """Run a plan, check all invariants, and yield its fleet for further checks."""
    with FLEETS[plan.mode].run(plan) as fleet:
        if plan.is_interruption:
            interruptions.no_recorded_round_disappears(fleet)
            interruptions.runs_continue_from_the_newest_model(fleet)
            interruptions.survivors_agree(fleet)
        fleet.check()
        calls_agree(fleet)
        timed_rounds_end_early(fleet)
        yield fleet
