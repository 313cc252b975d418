"""Three sites go through 20 runs and their faults. Only a service manager starts them."""

import signal
from contextlib import suppress
from pathlib import Path
from time import monotonic

import pytest

from protocol.errors import EXIT_BAD_INPUT, EXIT_CANNOT_JOIN
from protocol.stored.site import read_site
from protocol.stored.site_models import model_in_use
from tests.support.fleet import NO_EXEC, Fleet
from tests.support.hold import Hold
from tests.support.runs import RUN_WALL_S, end_session, events, wait_until
from tests.support.sites import EXPERIMENT, write_table

pytestmark = [pytest.mark.processes, pytest.mark.release, pytest.mark.timeout(3600)]
NUM_RUNS, LIMIT_BYTES = 20, 150_000
RESTART_WALL_S = 2.0
"""Shorter than in the unit, to save time."""
SETTINGS = f"""\
radio.kind = "ideal"
graph.kind = "complete"
log.max_site_bytes = {LIMIT_BYTES}
runtime = {{site_files = "local", join_wall_s = 600, liveness_wall_s = 5, checkpoint_every = 2}}
"""


class Services:
    """Restarts the sites as their units do, and predicts at one site after the other without a pause."""

    def __init__(self, commands, fleet, hold):
        self.commands, self.fleet, self.hold = commands, fleet, hold
        self.exit_codes, self.accuracies, self.sizes_bytes = [], [], []
        self.has_models = False
        self.prediction = self.run = None
        self._due_s = {}
        for device, site in enumerate(fleet.sites):
            write_table(site.folder / f"site-{device}.csv", 200, device)
            self._labels = write_table(site.folder / "new.csv", 100, 9)

    def folder(self, device):
        """Return a site folder as its host sees it."""
        site = self.fleet.sites[device]
        return Path(f"/proc/{site.machine.host.process.pid}/root{site.folder}/model")

    def until(self, condition):
        wait_until(lambda: self._attend() or condition(), wall_s=3 * RUN_WALL_S)

    def _attend(self):
        for device, site in enumerate(self.fleet.sites):
            if site.process is None and monotonic() > self._due_s.get(device, 0):
                self.fleet.join(device)
            elif site.process and (code := site.process.poll()) is not None:
                assert code != EXIT_BAD_INPUT, site.output()
                self.exit_codes.append(code)
                site.process, self._due_s[device] = None, monotonic() + RESTART_WALL_S
        if self.prediction and self.prediction.poll() is not None:
            self._check_prediction()
        if self.has_models and not self.prediction:
            site = self.fleet.sites[len(self.accuracies) % 3]
            code = f"{site.machine.host.entry()}\nos.chdir({str(site.folder)!r})\n{NO_EXEC}"
            self.prediction = self.commands.python(code, "predict", "model", "new.csv")

    def _check_prediction(self):
        stdout, stderr = self.prediction.communicate(RUN_WALL_S)
        assert self.prediction.returncode == 0, stderr
        assert "not known to have finished" not in stderr
        pairs = zip(stdout.split()[1:], self._labels, strict=True)
        self.accuracies.append(sum(one == other for one, other in pairs) / len(self._labels))
        self.prediction = None

    def start_run(self, name, *options):
        self.run = self.fleet.coordinator.folder / name
        self.fleet.coordinator.start("run", "experiment.toml", "--out", name, "--no-figure", *options)

    def wait_for_end(self):
        self.until(lambda: self.fleet.coordinator.process.poll() is not None)

    def runs_in_use(self):
        return [read_site(model_in_use(self.folder(device))).run_id for device in range(3)]

    def reboot(self, member):
        if self.prediction:  # it may not have entered the host's namespaces yet
            self._check_prediction()
        member.switch_off()
        member.switch_on()

    def measure(self):
        """Note the bytes of earlier runs and models at each site; the model in use is exempt."""
        for folder in map(self.folder, range(3)):
            files = [*folder.glob("earlier/**/*"), *folder.glob("finished-models/**/*")]
            sizes = {file.stat().st_ino: file.stat().st_size for file in files if file.is_file()}
            exempt = {file.stat().st_ino for file in model_in_use(folder).rglob("*")}
            self.sizes_bytes.append(sum(size for inode, size in sizes.items() if inode not in exempt))


def mistype(services):
    before = services.exit_codes.count(EXIT_CANNOT_JOIN)
    services.start_run(f"typo-{before}", "--set=data.label=corp")
    services.until(lambda: all("ending in" in one.output().splitlines()[-1] for one in services.fleet.sites))
    assert services.exit_codes.count(EXIT_CANNOT_JOIN) >= before + 3
    stop(services)


def stop(services):
    services.fleet.coordinator.process.send_signal(signal.SIGTERM)
    services.wait_for_end()


def reboot_site(services):
    services.reboot(services.fleet.sites[1])
    services.until(lambda: events(services.run, "returned"))


def reboot_coordinator(services):
    services.reboot(coordinator := services.fleet.coordinator)
    coordinator.start("resume", services.run, "--no-figure")
    services.hold.after(6)
    services.until(lambda: sum(one["round"] == 6 for one in events(services.run, "report")) == 3)


def lose_uplink(services):
    (machine := services.fleet.sites[0].machine).set_connected(False)
    services.until(lambda: events(services.run, "died"))
    machine.set_connected(True)
    services.hold.after(6)
    services.until(lambda: events(services.run, "returned"))


def fill_disk(services):
    site, filler = services.fleet.sites[2], services.folder(2) / "filler"
    seen = len(site.output())
    with suppress(OSError):
        filler.write_bytes(bytes(2**23))
    services.hold.after(1000)
    services.until(lambda: "keeps trying" in site.output()[seen:])
    enough = len(services.accuracies) + 4
    services.until(lambda: len(services.accuracies) >= enough)
    filler.unlink()


FAULTS = {
    3: stop,
    5: reboot_site,
    7: fill_disk,
    9: lose_uplink,
    11: reboot_coordinator,
    14: reboot_site,
    17: stop,
}
MISTYPED = (1, 13)


def go_through_run(services, number):
    fault, sites = FAULTS.get(number), services.fleet.sites
    services.hold.after(3)
    services.start_run(f"run-{number}", f"--set=seed={number}", "--set=rounds=20")
    services.until(lambda: sum(one["round"] == 3 for one in events(services.run, "report")) == 3)
    services.measure()
    before = services.runs_in_use()
    if fault:
        fault(services)
    services.hold.release()
    services.wait_for_end()
    if fault is not stop:
        services.fleet.coordinator.finish()
        before = [events(services.run, "started")[0]["run_id"]] * 3
    services.until(lambda: all(is_waiting(site) for site in sites))
    assert services.runs_in_use() == before
    services.has_models = True
    services.measure()


def is_waiting(site):
    return "waiting for hearsay run" in site.output().splitlines()[-1]


def test_sites_need_no_visit(commands, tmp_path):
    with Fleet.open(commands, tmp_path, [{}, {"has_nat": True}, {}], has_relay=False) as fleet:
        (fleet.coordinator.folder / "experiment.toml").write_text(EXPERIMENT + SETTINGS)
        fleet.invite()
        (small := fleet.sites[2].folder / "model").mkdir()
        fleet.sites[2].machine.host.do(f"mount -t tmpfs -o size=4m small '{small}'")
        services = Services(commands, fleet, Hold(tmp_path / "hold"))
        try:
            for number in range(NUM_RUNS):
                mistype(services) if number in MISTYPED else go_through_run(services, number)
        finally:
            if services.prediction:
                end_session(services.prediction)
        accuracies, largest_bytes = services.accuracies, max(services.sizes_bytes)
        print(f"{len(accuracies)} predictions, accuracy >= {min(accuracies)}, <= {largest_bytes} bytes")  # noqa: T201
        assert min(accuracies) > 0.9
        assert LIMIT_BYTES / 2 < largest_bytes <= LIMIT_BYTES
        assert not any("Traceback" in site.output() for site in fleet.sites)
