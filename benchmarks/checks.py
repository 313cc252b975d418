"""What the checks of a run's outcome cost: `python -m benchmarks.checks`.

Each value is the CPU time inside the checks over the CPU time of the same run without its start-up, so the
load of the machine matters little. Two scripts train over an ideal radio, which has the shortest rounds.
The work for reach is spread over many small calls, so it is replayed from the log of a run in one worker, and
divided by the wall-clock time of that run; this needs a quiet machine.
"""

import argparse
import gc
import sys
from collections.abc import Callable
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from time import process_time, thread_time
from typing import Any

import hearsay
from benchmarks.support import runs
from benchmarks.support.goals import Goal, judge

LIMIT_PERCENT = 2


class Timer:
    """Sums the CPU time in functions that do not call each other."""

    def __init__(self) -> None:
        self.cpu_s = 0.0
        self.began_s = 0.0
        """CPU time of the process at the first call."""

    def timed(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return the function with its time counted."""

        def call(*args: object, **kwargs: object) -> object:
            if not self.began_s:
                # Collecting the objects of the imports could otherwise count as the cost of a check.
                gc.collect(1)
                self.began_s = process_time()
            earlier_s, began_s = thread_time(), thread_time()  # reading this clock is a system call
            result = function(*args, **kwargs)
            self.cpu_s += thread_time() - began_s - (began_s - earlier_s)
            return result

        return call


def main() -> None:
    """Print the shares; exit with 1 if one exceeds the limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.checks", description=__doc__)
    parser.add_argument("--steps", type=int, default=2000, help="of each script (default: %(default)s)")
    parser.add_argument("--local-steps", type=int, nargs="+", default=[5], help="(default: %(default)s)")
    args, goals = parser.parse_args(), []
    print(runs.environment())
    for params, local_steps in product(runs.HIDDEN, args.local_steps):
        name = f"checks of a script, {params}, {local_steps} local steps (% of CPU time)"
        goals.append(Goal(name, 100 * script_share(params, local_steps, args.steps), LIMIT_PERCENT))
    for num_devices, rounds in ((8, 300), (150, 30)):
        name = f"reach, {num_devices} devices on a ring (% of the run)"
        goals.append(Goal(name, 100 * reach_share(num_devices, rounds), LIMIT_PERCENT))
    judge(goals)


def reach_share(num_devices: int, rounds: int) -> float:
    """Return the share of a run that records, transmits and evaluates the sources of its reports."""
    from pydantic import TypeAdapter

    from coordinator.results.history.influence import Influence
    from coordinator.results.log.totals import LinkTotals
    from coordinator.results.summary.reach import reach_of
    from node.radio.source_log import SourceLog
    from protocol.wire.sources import Source

    settings = {
        "devices": num_devices,
        "rounds": rounds,
        "data": {"partition": "iid"},
        "model": {"kind": "mlp", "hidden": [32]},
        "training": {"evaluate_every": 0},
        "radio": {"kind": "ideal"},
        "transport": {"kind": "memory"},
    }
    with TemporaryDirectory() as folder:
        run = hearsay.run(settings, out=Path(folder, "run"), progress=False)
        history, experiment, wall_s = run.history, run.experiment, run.summary.wall_s
        events = list(history.events)
    logs, totals = [SourceLog(experiment, device) for device in range(num_devices)], LinkTotals()
    influence, field = Influence(num_devices), TypeAdapter(tuple[Source, ...])
    began_s = thread_time()
    for event in events:
        if event.kind == "report":
            log = logs[event.device]
            log.add_training()
            for neighbour, link in event.links.items():
                log.add_gossip(neighbour)
                totals.add_outcome(link, event.round, is_mixed=True)
            influence.add(event.device, event.round, field.validate_json(field.dump_json(log.take())))
        elif event.kind == "consensus":
            influence.close(event.round)
    for _ in ("terminal", "warnings", "summary"):
        reach_of(history, experiment)
    return (thread_time() - began_s) / wall_s


def script_share(params: str, local_steps: int, num_steps: int) -> float:
    """Return the share of the checks in the CPU time of a script."""
    root = str(Path(__file__).parents[1])
    code = f"import sys; sys.path.insert(0, {root!r}); from benchmarks.checks import script; script()"
    settings = {"devices": 2, "training": {"local_steps": local_steps}, "radio": {"kind": "ideal"}}
    with TemporaryDirectory() as folder:
        arguments = runs.HIDDEN[params], num_steps, Path(folder, "start"), "usual", 0.9
        command = [sys.executable, "-c", code, *map(str, arguments)]
        hearsay.run(settings, command=command, out=Path(folder, "run"), progress=False)
        return max(map(float, Path(folder, "shares").read_text().split()))


def script() -> None:
    """Run `own_loop.py` with timed checks, and append their share to a file."""
    from benchmarks.support import own_loop
    from node.script.checks import checks

    timer = Timer()
    hooks = ("_before_step", "_after_step")
    for name in ("__init__", "step", "before_exchange", "after_exchange", "log", "end", *hooks):
        setattr(checks.Checks, name, timer.timed(getattr(checks.Checks, name)))
    own_loop.main()
    with Path(sys.argv[3]).with_name("shares").open("a") as file:
        print(timer.cpu_s / (process_time() - timer.began_s), file=file)


if __name__ == "__main__":
    main()
