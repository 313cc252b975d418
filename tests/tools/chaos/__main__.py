"""Runs random plans of faults: `python -m tests.tools.chaos --plans 200 --first 1 --jobs 3`.

Each seed has a plan. It runs on one host, or as a fleet in namespaces, with a coordinator or without.
Every run has to end by itself, with the parameters of all living devices, and nothing left on the host. A
simulation that loses a device has to give the bits of an undisturbed run. The folder of a plan that fails is
kept.
"""

import argparse
import multiprocessing
import os
import shutil
import sys
import tempfile
import traceback
from functools import cache, partial
from pathlib import Path
from time import monotonic

from tests.support.preloaded import Commands
from tests.support.stacks import mark_processes
from tests.tools.chaos.accidents import AccidentPlan
from tests.tools.chaos.fleets import FleetPlan
from tests.tools.chaos.gloo import GlooPlan
from tests.tools.chaos.one_host import OneHostPlan
from tests.tools.chaos.peers import PeerPlan

KINDS = (FleetPlan, OneHostPlan, OneHostPlan, PeerPlan, GlooPlan, AccidentPlan)
"""Seeds take these in turn. A kind has `draw(number)`, `carry_out(commands, folder)` and a text."""


def draw(seed):
    """Return the plan of a seed. Each kind numbers its plans without gaps, and so uses all its variants."""
    turns, place = divmod(seed, len(KINDS))
    kind = KINDS[place]
    return kind.draw(turns * KINDS.count(kind) + KINDS[: place + 1].count(kind))


@cache
def commands():
    """Return the process that all jobs fork their commands from."""
    return Commands()


def run(seed, *, is_accident=False):
    """Carry out the plan of a seed, and print its line; return what went wrong, or an empty text."""
    plan = AccidentPlan.draw(seed) if is_accident else draw(seed)
    folder, begun = Path(tempfile.mkdtemp(prefix=f"chaos-{seed}-")), monotonic()
    try:
        complaint = plan.carry_out(commands(), folder)
    except KeyboardInterrupt:
        raise
    # pytest's skips and failures are not Exceptions. If one ends a worker, the pool waits forever.
    except BaseException as error:  # noqa: BLE001
        (folder / "traceback.txt").write_text(traceback.format_exc())
        complaint = f"{type(error).__name__}: {error}"
    if not complaint:
        shutil.rmtree(folder)
    result = f"{complaint}; see {folder}" if complaint else "complete"
    sys.stdout.write(f"{seed:5} {monotonic() - begun:5.1f} s  {result}  ({plan})\n")
    sys.stdout.flush()
    return complaint


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--plans", type=int, default=200, help="number of plans")
    parser.add_argument("--first", type=int, default=1, help="seed of the first plan")
    parser.add_argument("--seeds", type=int, nargs="+", help="run the plans of these seeds instead")
    parser.add_argument("--accidents", action="store_true", help="only disturb simulations, and compare bits")
    parser.add_argument("--jobs", type=int, default=3, help="plans at a time; they mostly wait")
    chosen = parser.parse_args()
    seeds = chosen.seeds or range(chosen.first, chosen.first + chosen.plans)
    os.environ["OMP_NUM_THREADS"] = "1"
    commands()
    # Processes, since a plan passes settings to its commands in the environment.
    with multiprocessing.get_context("fork").Pool(chosen.jobs, mark_processes) as pool:
        complaints = pool.map(partial(run, is_accident=chosen.accidents), seeds, chunksize=1)
    commands().close()
    failed = {seed: one for seed, one in zip(seeds, complaints, strict=True) if one}
    hangs, litter = (sum(one.startswith(word) for one in failed.values()) for word in ("hangs", "left"))
    sys.stdout.write(
        f"{len(seeds)} plans: {hangs} hangs, {len(failed) - hangs - litter} lost results, "
        f"{litter} with files left behind {list(failed) or ''}\n"
    )
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
