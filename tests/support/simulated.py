"""Experiment files in the simulator, where timeouts cost nothing and no fault races the run."""

import json
import shutil

from node.rounds.features.reach_check import ReachCheck
from protocol.experiment.files.toml_file import load
from tests.simulation.coordinated import Local
from tests.simulation.invariants import no_process_crashes
from tests.simulation.kernel import running
from tests.simulation.plan import Fault, Plan
from tests.support.runs import WholeRun

STEP_S = 0.5
_before_round = ReachCheck.before_round


def during(round_, kind, target, **options):
    """Return a fault that begins while the devices train in a round."""
    return Fault(kind, target, round_, delay_s=STEP_S / 2, **options)


def run_simulated(file, settings, faults, out):
    """Run an experiment, and copy its folder to `out`. Only a fault may end a coordinator early."""

    class FromFile(Plan):
        def experiment(self):
            return load(file, settings)

    with Untraced.run(FromFile("local", tuple(faults))) as fleet:
        no_process_crashes(fleet)
        assert len(fleet.applied) == len(faults)
        *earlier, last = fleet.coordinators
        assert (last.exit_code, set(earlier) - fleet.struck) == (0, set())
        shutil.copytree(fleet.folder, out)
    return WholeRun(json.loads((out / "summary.json").read_text()), last.output, out)


class Untraced(Local):
    """Its models have no tracers, so its results are those of real processes, bit for bit."""

    def __init__(self, plan):
        super().__init__(plan)
        for name in self.truth.substitutes:
            del self.substitutes[name]
        self.substitutes[ReachCheck, "before_round"] = self._begin_round

    def _begin_round(self, feature, round_):
        self._on_round(round_)
        running.thread.compute(STEP_S)
        _before_round(feature, round_)
