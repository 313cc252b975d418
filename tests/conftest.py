"""Fixtures that run real `hearsay` processes and read their logs."""

import gc
import json
import logging
import os
import shutil
import signal
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from itertools import count
from pathlib import Path

# Workers share the cores. Threads of torch that wait for each other would spin, and take minutes for seconds.
os.environ["OMP_NUM_THREADS"] = "1"

import pytest
from hypothesis import HealthCheck, settings

from node.host import array_cache
from protocol.experiment.files.toml_file import load
from protocol.host.garbage import freeze_objects
from protocol.host.notes import name_program, note, take_warnings
from protocol.host.storage.cache import folder_named_by
from protocol.wire.node_calls import Description
from tests.support import ROOT
from tests.support.build_once import build_once
from tests.support.forked_python import write_program
from tests.support.hold import VARIABLE, Hold
from tests.support.preloaded import Commands
from tests.support.runs import (
    NUM_PARAMETERS,
    PARAMETERS_NORM_SQ,
    SMALL,
    Run,
    Shell,
    WholeRun,
    end_session,
    new_python,
)
from tests.support.stacks import is_timeout, mark_processes, stacks

if "PYTEST_XDIST_WORKER" not in os.environ:  # workers share the process of commands, and so the mark
    mark_processes()

# A shell starts background jobs with SIGINT ignored, and child processes inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

# pytest's logging plugin is off, since it visits all loggers of torch three times per test.
logging.getLogger().addHandler(logging.NullHandler())

# How long an example takes depends on the load of the host.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


SHARED_COMMANDS = pytest.StashKey()


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    """Give all workers one process that commands are forked from."""
    stash = node.config.stash
    if SHARED_COMMANDS not in stash:
        stash[SHARED_COMMANDS] = Commands()
        node.config.add_cleanup(stash[SHARED_COMMANDS].close)
    node.workerinput["commands"] = stash[SHARED_COMMANDS].address


def pytest_collection(session):
    """Let each worker begin with other files: pytest rewrites them, and caches the result for the others."""
    gc.disable()
    worker = getattr(session.config, "workerinput", None)
    if worker and not session.config.option.file_or_dir:
        files = sorted(file.relative_to(ROOT) for file in ROOT.glob("tests/**/test_*.py"))
        for file in files[int(worker["workerid"].removeprefix("gw")) :: worker["workercount"]]:
            with suppress(Exception, pytest.skip.Exception):  # the collection reports it
                import_module(".".join(file.with_suffix("").parts))


def pytest_collection_modifyitems(items):
    """Give whole runs to the first worker: it shares their results, and the others compute while it waits."""
    items.sort(key=lambda item: not item.nodeid.startswith("tests/runs/"))


def pytest_collection_finish():
    """Spare the garbage collector the modules and tests, which stay to the end."""
    freeze_objects()
    gc.set_threshold(20_000)
    gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call):
    """Add the stacks of its processes to the report of a hung test, before its fixtures end them."""
    report = yield
    if call.excinfo and is_timeout(call.excinfo.value):
        report.sections.append(("Stacks of all processes", stacks()))
    return report


@pytest.fixture(scope="session", autouse=True)
def state_home(tmp_path_factory):
    """Let coordinators keep their state in a temporary folder, where killed ones leave it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(autouse=True)
def unseen_notes():
    """Forget notes, warnings and the program's name, or output would depend on earlier tests."""
    name_program("node")
    note.cache_clear()
    while take_warnings():
        pass
    yield
    note.cache_clear()


@pytest.fixture(autouse=True)
def same_folder():
    """Return to the current folder: a device enters that of its components, where later tests find them."""
    descriptor = os.open(".", os.O_RDONLY)
    yield
    os.fchdir(descriptor)
    os.close(descriptor)


@pytest.fixture(autouse=True)
def empty_table_cache(tmp_path_factory):
    """Keep tables out of the user's cache: each new entry makes it measure all the others."""
    folder = cache(partial(tmp_path_factory.mktemp, "tables"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(array_cache, "cache_folder", lambda: folder_named_by("HEARSAY_CACHE") or folder())
        yield


@pytest.fixture
def few_sampled_rounds(monkeypatch):
    """Estimate the mixing of a changing graph from fewer rounds; all would take longer than a short run."""
    monkeypatch.setattr("coordinator.network.changing.FIRST_ROUNDS", 32)


@pytest.fixture
def write(tmp_path):
    """Return a function that writes an experiment, text or bytes, and returns its path."""

    def write(text):
        path = tmp_path / "experiment.toml"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return path

    return write


@pytest.fixture
def small(tmp_path):
    """Write a small experiment."""
    file = tmp_path / "small.toml"
    file.write_text(SMALL)
    return file


@pytest.fixture
def planned(small, monkeypatch):
    """Return a function that plans the small experiment with given settings, without starting a device."""
    from hearsay.planning.plan import make_plan  # only here, or the workers would start seconds later

    description = Description(
        num_parameters=NUM_PARAMETERS,
        num_exchanged=NUM_PARAMETERS,
        parameters_norm_sq=PARAMETERS_NORM_SQ,
        num_train=320,
        num_test=80,
        data_found="",
        samples_per_class=((32,) * 10,),
    )
    monkeypatch.setattr("hearsay.planning.plan.describe", lambda experiment: description)
    return lambda *settings: make_plan(load(small, settings))


@pytest.fixture(scope="session")
def commands(request):
    """Return the process that `hearsay` commands are forked from."""
    commands = Commands(getattr(request.config, "workerinput", {}).get("commands"))
    yield commands
    commands.close()


@pytest.fixture(scope="session")
def forked_python(commands, tmp_path_factory):
    """Return the path of a `python` that starts with torch imported, in a folder of its own."""
    return str(write_program(tmp_path_factory.mktemp("bin"), commands.address))


@pytest.fixture
def hold(tmp_path_factory, monkeypatch):
    """Return the hold on devices that `hearsay`, `commands` and `node` start in this test."""
    file = tmp_path_factory.mktemp("hold") / "round"
    monkeypatch.setenv(VARIABLE, str(file))
    return Hold(file)


@pytest.fixture
def hearsay(commands, tmp_path):
    """Return a function that starts `hearsay run` in the background; its processes end with the test."""
    runs = []

    def start(file, *overrides, out="run", options=(), preloaded=True, before=""):
        settings = [part for setting in overrides for part in ("--set", setting)]
        command = partial(commands.start, before=before) if preloaded else new_python
        runs.append(Run(command, [str(file), *settings, *options], Path(tmp_path) / out))
        return runs[-1]

    yield start
    for run in runs:
        end_session(run.process)


@pytest.fixture(scope="session")
def shell(commands, tmp_path_factory):
    """Return a function that runs `hearsay` commands in one process, in an empty folder."""
    shell = Shell(commands, tmp_path_factory.mktemp("shell"))
    yield shell
    end_session(shell.process)


@pytest.fixture(scope="session")
def once(request, tmp_path_factory):
    """Return a function that builds a folder once for all workers; see `build_once`."""
    base = tmp_path_factory.getbasetemp()
    common = (base.parent if hasattr(request.config, "workerinput") else base) / "once"
    return partial(build_once, common=common)


@pytest.fixture(scope="session")
def whole_run(shell, once, tmp_path_factory):
    """Return a function that runs the small experiment; equal settings run once for all workers.

    Each worker gets a copy of the run's folder, since some commands lock it or add files.

    code: expected exit code.
    """
    copies = tmp_path_factory.mktemp("whole-runs")
    numbers = count()

    @cache
    def run(*settings, code=0):
        def build(folder):
            (folder / "small.toml").write_text(SMALL)
            overrides = [part for setting in settings for part in ("--set", setting)]
            return shell(
                "run", folder / "small.toml", *overrides, "--no-figure", "--json", "--out", folder / "run"
            )

        folder, (ended, stdout, stderr) = once(build, key=repr(settings))
        assert ended == code, stderr
        out = shutil.copytree(folder / "run", copies / f"run-{next(numbers)}")
        return WholeRun(json.loads(stdout), stderr, out)

    return run


@pytest.fixture(scope="session")
def real_folder():
    """Return the folder of real image sets, $HEARSAY_DATA or shared/data; skip the test without one."""
    folder = Path(os.environ.get("HEARSAY_DATA") or ROOT.parent / "shared" / "data")
    if not folder.is_dir():
        pytest.skip("no real image sets here: set HEARSAY_DATA to their folder, see docs/data.md")
    return folder.resolve()


@pytest.fixture
def node(commands):
    """Yield a function that starts a device process; all are killed after the test."""
    started = []

    def start(arguments, before=""):
        started.append(commands.node(*arguments, before=before))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()
