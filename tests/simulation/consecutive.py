"""Consecutive runs of the same sites."""

from contextlib import chdir, nullcontext

from node.workloads.data import datasets
from protocol.experiment.files.toml_file import load
from tests.simulation.coordinated import Sites
from tests.simulation.invariants import no_process_crashes
from tests.simulation.plan import COORDINATOR, Plan


def run_sites(file, name, *settings, faults=()):
    """Run an experiment whose folders are beside its file, and so outlast the simulation."""

    class FromFile(Plan):
        def experiment(self):
            return load(file, ["runtime.site_files=local", "radio.kind=ideal", f"name={name}", *settings])

    class Lasting(Sites):
        def __init__(self, plan):
            super().__init__(plan)
            for traced in self.truth.substitutes:
                del self.substitutes[traced]
            self.substitutes[datasets._opening] = nullcontext()  # simulated processes share no lock
            self.substitutes[load] = lambda path, *a, **k: (
                self.loaded if str(path) == str(self.file) else load(path, *a, **k)
            )

        def prepare(self):
            super().prepare()
            self.folder = file.parent / name

        def _show(self, event):
            if event.kind == "started":
                self._on_round(0)

        def site_folder(self, device):
            return file.parent / f"model-{device}"

    with chdir(file.parent), Lasting.run(FromFile("sites", faults)) as fleet:
        no_process_crashes(fleet)
        assert fleet.struck or all(
            process.exit_code == (target == COORDINATOR and not fleet.summary.valid)
            for target, process in fleet.processes.items()
        )
        return fleet.summary
