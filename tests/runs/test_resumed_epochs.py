"""A loop over `peer.epochs` that is stopped, or loses a device, and continues."""

import json
import os
import shutil
import signal
from contextlib import suppress
from unittest.mock import patch

import numpy as np
import psutil
import pytest
from safetensors.numpy import load_file

from tests.support.epochs import (
    EPOCHS,
    NETWORK,
    SCRIPT,
    STEPS,
    assert_same_outcome,
    outcome,
    results,
    run_script,
)
from tests.support.jobs import job_of
from tests.support.peers import Peers
from tests.support.runs import RUN_WALL_S, end_session, wait_until
from tests.support.site_jobs import call_of, finish

pytestmark = [pytest.mark.long, pytest.mark.processes]
RELEASE = pytest.mark.release
SECURE = 'aggregation.secure = true\nruntime.site_files = "local"\nradio.kind = "ideal"'


class Scripts:
    """Launches train.py, in a working folder for each name."""

    def __init__(self, commands, python, folder):
        self._commands = commands
        self._python = python
        self._folder = folder
        self.started = []

    def _prepared(self, name):
        folder = self._folder / name
        if not folder.exists():
            folder.mkdir()
            (folder / "net.toml").write_text(NETWORK)
            (folder / "train.py").write_text(SCRIPT)
        return folder

    def start(self, name, *settings, **variables):
        folder = self._prepared(name)
        options = ["--no-figure", "--out=run", "--resume", *(f"--set={one}" for one in settings)]
        with patch.dict(os.environ, variables):
            process = self._commands.start(
                "launch", "net.toml", *options, "--", self._python, "train.py", cwd=folder
            )
        self.started.append(process)
        return folder, process

    def run(self, name, *settings, code=0, **variables):
        folder, process = self.start(name, *settings, **variables)
        self.output = "".join(process.communicate(timeout=RUN_WALL_S))
        assert process.returncode == code, self.output
        return folder

    def hold(self, name, place):
        folder = self._prepared(name)
        (folder / "hold").write_text(place)
        (folder / "held").unlink(missing_ok=True)

    def stop(self, name, place, number, *settings, **variables):
        """Send a signal to the command and, if that is SIGKILL, to all its processes."""
        self.hold(name, place)
        folder, process = self.start(name, *settings, **variables)
        wait_until((folder / "held").exists, process)
        family = psutil.Process(process.pid).children(recursive=True) if number == signal.SIGKILL else []
        process.send_signal(number)
        for one in [*family, *(_scripts_in(folder) if number == signal.SIGKILL else [])]:
            with suppress(psutil.NoSuchProcess):
                one.kill()
        process.communicate(timeout=RUN_WALL_S)
        return folder


def _scripts_in(folder):
    found = psutil.process_iter(["cwd"])
    return [one for one in found if one.info["cwd"] == str(folder)]


@pytest.fixture(scope="module")
def scripts(commands, forked_python, tmp_path_factory):
    scripts = Scripts(commands, forked_python, tmp_path_factory.mktemp("epochs"))
    yield scripts
    for process in scripts.started:
        end_session(process)


@pytest.fixture(scope="module")
def uninterrupted(scripts):
    found = outcome(scripts.run("uninterrupted"))
    assert found["summary"]["warnings"] == []
    return found


def seeded_stop(seed):
    rng = np.random.default_rng(seed)
    place = f"{rng.integers(2)} {rng.integers(EPOCHS * STEPS)}"
    number = (signal.SIGTERM, signal.SIGKILL)[seed % 2]
    return pytest.param(place, number, id=f"{place}, {number.name}", marks=[RELEASE] * (seed > 1))


@pytest.mark.parametrize(
    ("place", "number"),
    [
        *map(seeded_stop, range(10)),
        *(pytest.param(place, signal.SIGKILL, marks=RELEASE) for place in ("0 1", "1 end")),
        pytest.param("1 end", signal.SIGTERM, marks=RELEASE),
        *(
            pytest.param(f"0 {file}", signal.SIGKILL, marks=RELEASE)
            for file in ("3.rank-0.safetensors", "3.safetensors")
        ),
    ],
)
def test_a_stop_of_all_devices_changes_nothing(scripts, uninterrupted, place, number):
    name = f"{place}-{number}"
    scripts.stop(name, place, number)
    assert_same_outcome(outcome(scripts.run(name)), uninterrupted)


@RELEASE
@pytest.mark.parametrize(
    ("settings", "variables"),
    [
        ([], {"BEST_BEFORE": "2"}),
        (["aggregation.final_average=true"], {"BEST_BEFORE": "2"}),
        ([], {"BREAK": "0 2"}),
        (["method=fedavg", "devices=3", "aggregation.participation=0.67"], {}),
        (
            ["aggregation.kind=server", "devices=3", "policy.kind=random", "aggregation.participation=0.67"],
            {},
        ),
        (["aggregation.kind=none"], {}),
        (["aggregation.overlap_steps=2"], {}),
        (["aggregation.correction=outer"], {}),
        (["aggregation.staleness_rounds=1"], {}),
        (["codec.kind=top_k", "aggregation.step=0.2", "radio.packet_loss=0.1", "model.local=['4.*']"], {}),
        (["transport.kind=gloo"], {}),
        (['fault=[{kind="slow", devices=[1], round=2, rounds=6, wall_s=0.01}]'], {}),
        ([], {"PLAIN": "1"}),
    ],
    ids=str,
)
def test_two_stops_change_nothing_with_other_loops_and_methods(scripts, settings, variables, request):
    name = f"case-{request.node.callspec.indices['settings']}"
    expected = outcome(scripts.run(f"{name}-whole", *settings, **variables))
    scripts.stop(name, "1 17", signal.SIGKILL, *settings, **variables)
    scripts.stop(name, "1 end", signal.SIGTERM, *settings, **variables)
    assert_same_outcome(outcome(scripts.run(name, *settings, **variables)), expected)


def test_a_script_that_exits_in_its_loop_is_continued(scripts, uninterrupted):
    for place, epoch in (("exit", 0), ("top", 1), ("exit", 3)):
        mark = scripts._prepared("exits") / f"{place}-{epoch}"
        mark.touch()
        summary = outcome(scripts.run("exits"))["summary"]
        mark.unlink()
        assert (summary["how"], summary["epochs"]) == ("finished", {"done": epoch, "total": EPOCHS})
        assert f"{epoch} of {EPOCHS}" in scripts.output
        assert (f"a resume repeats epoch {epoch + 1}," in scripts.output) == (place == "exit")
    assert_same_outcome(outcome(scripts.run("exits")), uninterrupted)


def test_a_break_finishes_the_run(scripts):
    found = outcome(scripts.run("breaks", BREAK="0 2"))
    assert found["summary"]["epochs"] is None
    assert "checkpoints" not in found["files"]


def test_a_wrong_resume_is_refused_and_loses_nothing(scripts, uninterrupted):
    folder = scripts.stop("wrong", "0 20", signal.SIGTERM)
    for old, new, line in [
        ("nn.Dropout(0.1), ", "", "other tensors"),
        ("peer.epochs(num_epochs", "peer.epochs(2", "the loop has 2 epochs"),
        ("scaler, noise, best)", "scaler)", "pass the same optimisers and objects"),
        ("peer.epochs(num_epochs, scheduler, scaler, noise, best)", "range(9)", "has not called"),
    ]:
        (folder / "train.py").write_text(SCRIPT.replace(old, new))
        scripts.run("wrong", code=2)
        assert line in scripts.output
        assert "train.py: changed since" in scripts.output
    (folder / "train.py").write_text(SCRIPT)
    assert_same_outcome(outcome(scripts.run("wrong")), uninterrupted)
    assert "restored: the model, AdamW, CosineAnnealingLR, GradScaler, Generator, dict and" in scripts.output


@RELEASE
def test_without_a_common_epoch_all_continue_from_the_newest(scripts):
    folder = scripts.stop("damaged", "0 30", signal.SIGTERM)
    for file in folder.glob("run/checkpoints/device-0-*"):
        file.unlink()
    scripts.run("damaged")
    assert "no common epoch" in scripts.output
    assert [one[1::2] for one in results(folder).values()] == [[3 * EPOCHS, EPOCHS]] * 2


def test_a_device_that_rejoins_gets_the_epoch_and_advances_its_schedule(scripts):
    scripts.hold("rejoins", "1 17")
    folder = scripts.run("rejoins", "devices=3", CRASH="4")
    assert [one[3] for one in results(folder).values()] == [EPOCHS] * 3
    summary = json.loads((folder / "run/summary.json").read_text())
    assert "missed epochs: GradScaler, dict" in str(summary["warnings"])
    assert "outlasted" not in str(summary["warnings"])


@RELEASE
def test_the_loss_of_a_device_stays_within_the_spread_over_seeds(scripts, record_property):
    """It is away from epoch 20 until after epoch 30 of 60."""

    def error(name, seed, **variables):
        folder = scripts.run(name, "devices=3", EPOCHS="60", SEED=str(seed), **variables)
        return results(folder)["result-1-0.json"][0]

    errors = [error(f"seed-{seed}", seed) for seed in range(5)]
    scripts.hold("lost", "1 140")
    lost = error("lost", 0, CRASH="30")
    record_property("errors", (errors, lost))
    assert lost <= max(errors)


@pytest.mark.parametrize(
    ("num_ranks", "place", "settings"),
    [
        ((2, 1), "1 20", ""),
        pytest.param((1, 1), "1 end", "", marks=RELEASE),
        pytest.param((2, 1), "0 exit", "", marks=RELEASE),
        pytest.param((2, 2), "0 9", 'method = "diloco"\nmodel.local = ["4.*"]', marks=RELEASE),
        pytest.param((1, 1, 1), "2 20", SECURE, marks=RELEASE),
    ],
    ids=["DDP", "one has finished", "exit", "DDP with local layers", "secure"],
)
def test_sites_without_a_coordinator(commands, tmp_path, num_ranks, place, settings):
    def start():
        for site, ranks in zip(peers.sites, num_ranks, strict=True):
            site.start_python(job_of(run_script, ranks) if ranks > 1 else call_of(run_script))

    def invite():
        network = NETWORK.replace("devices = 2", f'devices = {len(num_ranks)}\ntraining.loop = "script"')
        shutil.rmtree(peers.coordinator.folder / "experiment.invitations", ignore_errors=True)
        (peers.coordinator.folder / "experiment.toml").write_text(network + settings)
        peers.invite()

    def finished():
        finish(*peers.sites)
        files = [site.folder / f"model/device-{d}.safetensors" for d, site in enumerate(peers.sites)]
        assert not list(tmp_path.glob("machines/*/model/checkpoints/*"))
        return [results(site.folder) for site in peers.sites], [*map(load_file, files)]

    with Peers.on_loopback(commands, tmp_path, len(num_ranks)) as peers:
        peers.release()
        invite()
        start()
        expected = finished()
        invite()
        held = peers.sites[int(place[0])]
        if "exit" in place:
            for site in peers.sites:
                (site.folder / "exit-2").touch()
            start()
            finish(*peers.sites)
            for site in peers.sites:
                (site.folder / "exit-2").unlink()
        else:
            (held.folder / "hold").write_text(place)
            start()
            wait_until((held.folder / "held").exists, held.process)
            held.kill()
            for site in {*peers.sites} - {held}:
                if "end" in place:
                    finish(site)
                else:
                    site.kill()
        for file in tmp_path.glob("machines/*/result-*"):
            file.unlink()
        start()
        np.testing.assert_equal(finished(), expected)
        assert "continues after epoch" in held.output()
