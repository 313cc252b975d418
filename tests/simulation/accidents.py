"""Plans in which a simulation on one host meets accidents, and still has to give the same bits."""

from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from protocol.experiment.files.toml_file import load
from tests.simulation.invariants import applied, no_process_crashes
from tests.simulation.plan import LIVENESS_S, Fault, Plan
from tests.support.accidents import COMMON, DEVICES, EXPERIMENTS, ROUNDS, differences, results
from tests.support.simulated import STEP_S, Untraced

PAUSES_S = (1.5 * LIVENESS_S, 2.5 * LIVENESS_S, 20 * LIVENESS_S)
"""On both sides of the time after which the coordinator gives up a device."""


@dataclass(frozen=True)
class AccidentPlan(Plan):
    """A plan with one of the experiments that `make chaos` disturbs, too."""

    name: str = ""
    overrides: tuple[str, ...] = ()

    def experiment(self):
        with TemporaryDirectory() as folder:
            file = Path(folder, "plan.toml")
            file.write_text(COMMON)
            common = (f"runtime.liveness_wall_s={LIVENESS_S}", "data.kind=synthetic", "data.num_samples=400")
            return load(file, (*common, *EXPERIMENTS[self.name], *self.overrides))


def draw_accidents(seed):
    """Kill, terminate or pause up to three devices, at any time up to the end of the last round."""
    random = Random(f"accidents {seed}")  # noqa: S311
    faults = []
    for round_ in sorted(random.sample([*range(ROUNDS), ROUNDS - 1], random.choice((1, 1, 2, 3)))):
        kind, device = random.choice(("kill", "kill", "terminate", "pause")), random.randrange(DEVICES)
        delay_s = round(random.choice((random.uniform(0, 1), random.uniform(1, 1.04))) * STEP_S, 4)
        faults.append(Fault(kind, device, round_, random.choice(PAUSES_S), delay_s))
    name, every = list(EXPERIMENTS)[seed % len(EXPERIMENTS)], random.choice((0, 1, 3, 7))
    overrides = (f"runtime.checkpoint_every={every}",)
    return AccidentPlan("local", tuple(faults), seed=seed, name=name, overrides=overrides)


@contextmanager
def simulate_accidents(plan):
    """Run a plan, compare its results with those of the undisturbed run, and yield its fleet."""
    expected = _undisturbed(plan.name)
    with Untraced.run(plan) as fleet:
        no_process_crashes(fleet)
        assert [one.exit_code for one in fleet.coordinators] == [0], "the command has not finished the run"
        applied["went back"] += fleet.coordinators[0].output.count("all devices start again")
        changed = differences(results(fleet.folder), expected)
        assert not changed, f"an accident has changed the results: {changed}"
        yield fleet


@cache
def _undisturbed(name):
    with Untraced.run(AccidentPlan("local", name=name)) as fleet:
        return results(fleet.folder)
