"""Job scripts for Slurm: their text, and jobs on a real cluster of three nodes on this host."""

import getpass
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest
import tomli_w

from hearsay.deploy.slurm import render_slurm
from hearsay.deploy.slurm_sweep import render_slurm_sweep
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.tuned_grid import lay_out_sweep
from protocol.errors import BadInput
from tests.support.counting import COUNTING_NETWORK, COUNTING_SCRIPT, assert_counted_each_round
from tests.support.rendering import ALIKE, SURVEY, experiment
from tests.support.runs import SMALL, events, parameters, wait_until
from tests.support.studies import (
    OWN_CANDIDATE,
    PAPER,
    TUNED,
    assert_same_sweep,
    record,
    run_ids,
    write_paper_study,
    write_study,
)

DEVICES, NODES = 6, 3
JOB_WALL_S = 300
PROGRAMS = ("slurmctld", "slurmd", "sbatch", "srun")

CONFIGURATION = """\
ClusterName=test
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={ports[0]}
FirstJobId={ports[0]}
AuthType=auth/none
AuthInfo=cred_expire=20
CredType=cred/none
SlurmUser={user}
SlurmdUser={user}
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool-%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/%n.pid
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/%n.log
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
ReturnToService=2
SlurmdTimeout=5
SlurmdParameters=config_overrides
PartitionName=all Nodes=ALL Default=YES MaxTime=INFINITE State=UP
PartitionName=short Nodes=ALL MaxTime=INFINITE State=UP
MaxArraySize=20
"""
STAND_INS = {
    "sbatch": """\
echo "$*" >&2
job=$(($(cat jobs) + 1))
echo $job > jobs
[ $job != "$REFUSED" ] || exit 1
[ $job != "$INTERRUPTED" ] || kill "$SCRIPT_PID"
echo "$job;west"
""",
    "scancel": 'echo scancel "$@"',
    "scontrol": 'echo "JobId=7 BatchFlag=$IS_BATCH"',
    "squeue": "echo 2:00:00",
    "hearsay": 'printf "%s\\n" "$@"',
}


def test_job_script(tmp_path):
    text = render_slurm(
        experiment(name="a.b", runtime={"torch_threads": 2, "restarts": 5}, **ALIKE),
        SURVEY,
        tmp_path / "it's.toml",
        ["radio.kind=ideal", "name=a.b"],
    )
    options = dict(re.findall(r"^#SBATCH --([\w-]+)=?(.*)$", text, re.MULTILINE))
    assert (options["ntasks"], options["cpus-per-task"], options["mem-per-cpu"]) == ("4", "2", "384M")
    assert "start <= 5;" in text
    assert (
        f"""exec hearsay run '{tmp_path}/it'"'"'s.toml' --set radio.kind=ideal --set name=a.b \\\n""" in text
    )
    assert subprocess.run(["bash", "-n"], input=text, text=True, check=False).returncode == 0


@pytest.mark.parametrize(
    ("resources", "torch_cuda", "requests", "memory_mib"),
    [
        ({}, "", [], 768),
        ({"gpus": "none"}, "13.0", [], 1600),
        ({"gpus": "all"}, "13.0", ["gpus=1"], 3648),
        ({"gpus": "all", "devices_per_gpu": 3}, "13.0", ["gpus=2"], 3648),
        ({"gpus": "all", "devices_per_gpu": 1}, "13.0", ["gpus-per-task=1"], 3648),
        ({"gpus": (0, 2)}, "13.0", ["gpus-per-node=3"], 3648),
    ],
)
def test_job_requests_gpus_and_memory(tmp_path, resources, torch_cuda, requests, memory_mib):
    """Twice 400 MiB more for a torch with CUDA, and twice 1024 for using it; in steps of 64."""
    survey = SURVEY.model_copy(update={"torch_cuda": torch_cuda})
    text = render_slurm(experiment(resources=resources, **ALIKE), survey, tmp_path / "a.toml", [])
    assert re.findall(r"^#SBATCH --(gpus.*)$", text, re.MULTILINE) == requests
    assert f"#SBATCH --mem-per-cpu={memory_mib}M\n" in text


@pytest.mark.parametrize("kind", ["memory", "gloo", "nccl"])
def test_unsupported_transports(tmp_path, kind):
    with pytest.raises(BadInput, match=rf"^transport\.kind = {kind}: .* use zmq$"):
        render_slurm(experiment(transport={"kind": kind}, **ALIKE), SURVEY, tmp_path / "a.toml", [])


class Cluster:
    """A slurmctld and three slurmd on this host, in a folder."""

    def __init__(self, folder, stack):
        self.folder, self._stack, self._daemons = folder, stack, {}
        with ExitStack() as bound:
            sockets = [bound.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(NODES + 1)]
            ports = [one.getsockname()[1] for one in sockets]
        host = socket.gethostname()
        nodes = [
            f"NodeName=n{number} NodeHostname={host} NodeAddr=127.0.0.1 Port={port} CPUs=4 RealMemory=4000\n"
            for number, port in enumerate(ports[1:], start=1)
        ]
        text = CONFIGURATION.format(host=host, user=getpass.getuser(), folder=folder, ports=ports)
        (folder / "slurm.conf").write_text(text + "".join(nodes))
        (folder / "state").mkdir()
        self._start("slurmctld", "-D", "-c")
        for number in range(1, NODES + 1):
            self.start_node(f"n{number}")
        wait_until(lambda: self("sinfo", "--noheader", "--states=idle", "--format=%D").strip() == str(NODES))

    def __call__(self, *command):
        """Run a command of Slurm; return its output."""
        environment = os.environ | {"SLURM_CONF": str(self.folder / "slurm.conf")}
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def _start(self, *command):
        environment = os.environ | {"SLURM_CONF": str(self.folder / "slurm.conf")}
        daemon = subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL, start_new_session=True)
        self._stack.callback(daemon.wait)
        self._stack.callback(daemon.kill)
        return daemon

    def start_node(self, name):
        self._daemons[name] = self._start("slurmd", "-D", "-N", name)

    def kill_node(self, name):
        """Kill all processes of a node."""
        self._daemons[name].kill()
        for process in self.processes(SLURMD_NODENAME=name):
            with suppress(psutil.Error):
                if process.parent().name().startswith("slurmstepd"):
                    process.parent().kill()
                process.kill()

    def processes(self, **variables):
        """Return the processes of jobs that have these environment variables."""
        marks, found = variables | {"SLURM_SUBMIT_DIR": str(self.folder)}, []
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if marks.items() <= process.environ().items():
                    found.append(process)
        return found

    def submit(self, *options, folder=()):
        """Submit job.sh, perhaps with the folder of a run; return the number of the job."""
        return self("sbatch", "--parsable", *options, "job.sh", *folder).strip()

    def output(self, job):
        """Return what a job has printed."""
        file = self.folder / f"slurm-{job}.out"
        return file.read_text() if file.exists() else ""

    def wait_for_end(self, job):
        """Wait for the end of a job; return its state."""
        found = []

        def has_ended():
            found.append(re.search(r"JobState=(\w+)", self("scontrol", "show", "job", job))[1])
            return found[-1] not in ("PENDING", "CONFIGURING", "RUNNING", "SIGNALING", "COMPLETING")

        wait_until(has_ended, wall_s=JOB_WALL_S)
        return found[-1]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Yield a cluster, with the small experiment in its folder."""
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        pytest.skip(f"no Slurm here: {', '.join(missing)} not found")
    with ExitStack() as stack:
        yield Cluster(tmp_path_factory.mktemp("slurm"), stack)


@pytest.fixture
def submit(cluster):
    """Return a function that submits an experiment with a slow device, and returns job and run folder."""

    def submit(rounds, *options, faults=(), settings=()):
        slow = {"kind": "slow", "devices": [0], "round": 0, "rounds": rounds, "wall_s": 0.1}
        file = cluster.folder / "small.toml"
        file.write_text(SMALL + tomli_w.dumps({"fault": [slow, *faults]}))
        runtime = ("runtime.liveness_wall_s=3", "runtime.checkpoint_every=20")
        settings = (f"devices={DEVICES}", f"rounds={rounds}", *runtime, *settings)
        overrides = [part for setting in settings for part in ("--set", setting)]
        command = [sys.executable, "-m", "coordinator", "render", "slurm", file, *overrides]
        subprocess.run([*command, "--out", cluster.folder / "job.sh", "--force"], check=True)
        job = cluster.submit(f"--nodes={NODES}", "--ntasks-per-node=2", *options)
        return job, cluster.folder / "runs" / f"small-{job}"

    return submit


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(2 * JOB_WALL_S)
def test_dead_node(cluster, submit):
    """A killed device returns, those of a dead node are lost, and the others finish."""
    job, folder = submit(600, faults=[{"kind": "kill", "devices": [1], "round": 20}])
    wait_until(lambda: events(folder, "returned"), wall_s=JOB_WALL_S)
    key = Path(re.search(r"--key (\S+)", cluster.output(job))[1])
    assert key.stat().st_mode & 0o777 == 0o600
    secret, processes = json.loads(key.read_text())["secret"], cluster.processes()
    assert len(processes) > DEVICES
    assert not [p for p in processes if secret in f"{p.cmdline()} {p.environ()}"]
    cluster.kill_node("n3")
    try:
        assert cluster.wait_for_end(job) == "COMPLETED", cluster.output(job)
    finally:
        cluster.start_node("n3")
    _, returned, output = cluster.output(job).partition("device 1 returned")
    assert returned
    assert "srun: error: Node failure on n3" in output
    # The nodes share a kernel, which closes the connections of killed processes, so they do not fall silent.
    lost = re.findall(r"^device (\d) lost: its connection was closed", output, re.MULTILINE)
    assert sorted(lost) == ["4", "5"]
    [ended] = events(folder, "ended")
    assert ended["how"] == "finished"
    assert ended["rounds"][:4] == [600] * 4
    assert len(parameters(folder)) == 4


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(2 * JOB_WALL_S)
def test_killed_worker(cluster, submit):
    """Each task has two devices, which return together."""
    job, folder = submit(400, settings=(f"devices={2 * DEVICES}", "resources.devices_per_process=2"))
    wait_until(lambda: events(folder, "report"), wall_s=JOB_WALL_S)
    pids = events(folder, "started")[0]["pids"]
    assert (pids[::2], len(set(pids))) == (pids[1::2], DEVICES)
    psutil.Process(pids[4]).kill()
    assert cluster.wait_for_end(job) == "COMPLETED", cluster.output(job)
    assert sorted(event["device"] for event in events(folder, "returned")) == [4, 5]
    assert len(parameters(folder)) == 2 * DEVICES


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(3 * JOB_WALL_S)
def test_time_limit(cluster, submit):
    """The run ends in good order before the limit, and the job continues it when it is queued again."""
    job, folder = submit(1000, "--time=2", "--signal=B:TERM@30")
    assert cluster.wait_for_end(job) == "FAILED"
    [stopped] = events(folder, "ended")
    assert stopped["how"] == "stopped"
    assert len(parameters(folder)) == DEVICES
    assert (folder / "summary.json").is_file()
    cluster("scontrol", "requeue", job)
    cluster("scontrol", "update", f"JobId={job}", "TimeLimit=10")
    assert cluster.wait_for_end(job) == "COMPLETED", cluster.output(job)
    [resumed], *_, ended = events(folder, "resumed"), *events(folder, "ended")
    assert 0 < resumed["round"] <= min(stopped["rounds"])
    assert (ended["how"], ended["rounds"]) == ("finished", [1000] * DEVICES)
    another = cluster.submit(folder=[folder])
    assert cluster.wait_for_end(another) == "COMPLETED"
    assert "results" in cluster.output(another)  # of the finished run, which starts no device
    wait_until(lambda: not cluster.processes())


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(3 * JOB_WALL_S)
@pytest.mark.parametrize(("name", "rounds"), [("TERM", 5), ("KILL", 4)])
def test_scripts_survive_a_stop_of_the_whole_job(cluster, name, rounds):
    """SIGTERM reaches coordinator and scripts together, as at a time limit; SIGKILL stands for a reboot."""
    folder = cluster.folder / name
    folder.mkdir()
    (folder / "net.toml").write_text(COUNTING_NETWORK)
    (folder / "train.py").write_text(COUNTING_SCRIPT)
    launch = f"hearsay launch net.toml --out run --resume --no-figure -- {sys.executable} train.py"
    (cluster.folder / "job.sh").write_text(f"#!/bin/sh\ncd {folder} && exec {launch}\n")
    job = cluster.submit("--nodes=1")
    wait_until(lambda: len(list(folder.glob("waits-*"))) == 2, wall_s=JOB_WALL_S)
    for process in cluster.processes(SLURM_JOB_ID=job):
        with suppress(psutil.Error):
            process.send_signal(signal.Signals[f"SIG{name}"])
    assert cluster.wait_for_end(job) != "COMPLETED"
    wait_until(lambda: not cluster.processes(SLURM_JOB_ID=job))
    job = cluster.submit("--nodes=1")  # Slurm refuses a job that is requeued in the second of its end
    assert cluster.wait_for_end(job) == "COMPLETED", cluster.output(job)
    assert f"stored after {rounds} rounds" in cluster.output(job)
    assert_counted_each_round(folder / "run", 2)


@pytest.mark.processes
def test_sweep_script(shell, tmp_path):
    """With stand-ins for sbatch and hearsay, which print their arguments."""
    file, script = write_study(tmp_path / "it's"), tmp_path / "sweep.sh"
    options = ("--set", "name=a", "--folder", tmp_path / "a b", "--parts", "5", "--jobs=2", "--out", script)
    code, _, stderr = shell("render", "slurm", file, *TUNED, *options)
    assert code == 0, stderr
    assert not (tmp_path / "a b").exists()
    bash = with_stand_ins(script)
    common = f"--parsable --cpus-per-task=1 {re.search(r'--mem=[0-9]{3,4}M', script.read_text())[0]} --time=5"
    assert bash("--time=5").stderr.splitlines() == [
        f"{common} --array=1-5%2 {script} tuning",
        f"{common} --array=1-4%2 --dependency=afterany:11 {script} points",
        f"{common} --dependency=afterany:12 {script} collect",
    ]
    sweep = ["sweep", str(file), *TUNED[:2], "--set=name=a", f"--tune={TUNED[3]}", f"--out={tmp_path}/a b"]
    sweep.append("--tune-on=holdout")
    assert bash("collect").stdout.splitlines() == sweep
    assert bash("points").stdout.splitlines() == [*sweep, "--part", "2/4"]
    assert bash("tuning").stdout.splitlines() == [*sweep, "--part", "2/5", "--tune-only"]
    for arguments, message in {
        "seed=1:2": "needs --folder DIR",
        "--folder=a": "add its axes",
        "--jobs=2": "add its axes",
        "--tune-on=validation": "add its axes",
    }.items():
        code, _, stderr = shell("render", "slurm", file, arguments)
        assert (code, message in stderr) == (2, True)


def with_stand_ins(script):
    """Return a function that runs the script of a sweep with the programs of `STAND_INS`."""
    folder = script.parent
    script.write_text(re.sub(r"export PATH=.*", f"export PATH={folder}:$PATH", script.read_text()))
    for name, lines in STAND_INS.items():
        (folder / name).write_text(f"#!/bin/sh\n{lines}\n")
        (folder / name).chmod(0o755)

    def bash(*arguments, **variables):
        (folder / "jobs").write_text("10")
        environment = {"PATH": os.defpath, "SLURM_ARRAY_TASK_ID": "2", **variables}
        command = ["bash", "-c", 'SCRIPT_PID=$$ exec bash "$@"', "-", script, *arguments]
        return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)

    return bash


@pytest.fixture
def bash(tmp_path):
    """Return a function that runs the script of a tuned sweep on a GPU, with stand-ins for Slurm."""
    (tmp_path / "small.toml").write_text(SMALL)
    axes = parse_axes(["seed=1:2"]), parse_axes(["training.learning_rate=0.1,0.2"])
    grid = lay_out_sweep(tmp_path / "small.toml", ["resources.gpus=all"], *axes)
    (tmp_path / "sweep.sh").write_text(render_slurm_sweep(grid, [], parts=9, jobs=None, memory_bytes=2**30))
    return with_stand_ins(tmp_path / "sweep.sh")


@pytest.mark.parametrize(
    ("options", "variables", "replaced"),
    [
        ("--mem-bind=local --gres=tmp:1 --comment=a-c", {}, ""),
        ("--mem-per-cpu=2G", {}, "--mem=1024M"),
        ("--mem-per-gpu 2G", {}, "--mem=1024M"),
        ("", {"SBATCH_MEM_PER_CPU": "2G"}, "--mem=1024M"),
        ("--cpus-per-gpu=2", {}, "--cpus-per-task=1"),
        ("--gres=tmp:1,gpu:a100:1", {}, "--gpus-per-node=1"),
        ("-G 1", {}, "--gpus-per-node=1"),
    ],
)
def test_request_of_the_user_replaces_the_default(bash, options, variables, replaced):
    defaults = [one for one in ("--cpus-per-task=1", "--mem=1024M", "--gpus-per-node=1") if one != replaced]
    lines = bash(*options.split(), **variables).stderr.splitlines()
    expected = " ".join(["--parsable", *defaults, *options.split()])
    assert [re.sub(r" --(array|dependency).*", "", line) for line in lines] == [expected] * 3


@pytest.mark.parametrize(("is_batch", "num_stages"), [("1", 3), ("0", 0)])
def test_stages_inherit_only_from_a_batch_job(bash, is_batch, num_stages):
    """An interactive allocation has a job ID as well."""
    done = bash(SLURM_JOB_ID="7", SLURM_JOB_PARTITION="short", SLURM_JOB_ACCOUNT="lab", IS_BATCH=is_batch)
    assert done.stderr.count("--partition=short --time=2:00:00 --account=lab ") == num_stages
    assert ("for other options, use bash" in done.stdout) == bool(num_stages)


@pytest.mark.parametrize(
    ("variables", "code", "cancelled"),
    [
        ({}, 0, []),
        ({"REFUSED": "11"}, 1, []),
        ({"REFUSED": "13"}, 1, ["--clusters=west 12 11"]),
        ({"INTERRUPTED": "12"}, 143, ["--clusters=west 12 11"]),
    ],
)
def test_half_submitted_sweep_is_cancelled(bash, variables, code, cancelled):
    done = bash(**variables)
    assert (done.returncode, re.findall(r"^scancel (.*)", done.stdout, re.MULTILINE)) == (code, cancelled)


@pytest.mark.parametrize("option", ["--array=1-6%2", "-a1-3"])
def test_array_of_the_user_is_refused(bash, option):
    done = bash(option)
    [line] = done.stderr.splitlines()
    assert (done.returncode, "--jobs" in line) == (2, True)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("inside", "problem"), [("notes", "the folder is not empty"), ("tuning", "contains a tuned sweep")]
)
def test_refused_folder_of_a_sweep_is_named_by_its_option(shell, tmp_path, inside, problem):
    """`--out` names the script here."""
    folder = tmp_path / "sweep"
    (folder / inside).mkdir(parents=True)
    code, _, stderr = shell(
        "render", "slurm", write_study(tmp_path / "study"), "seed=1:2", "--folder", folder
    )
    assert code == 2
    assert f"hearsay: --folder {folder}: {problem}" in stderr


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(3 * JOB_WALL_S)
def test_tuned_sweep_survives_a_dead_node(cluster, shell, tmp_path):
    """Only the run on that node is lost, and the folder equals that of a sweep on this host."""
    file, out = write_study(tmp_path / "study"), tmp_path / "on slurm"
    options = ("--folder", out, "--parts=3", "--out", cluster.folder / "sweep.sh", "--force")
    code, _, stderr = shell("render", "slurm", file, *TUNED, *options)
    assert code == 0, stderr
    jobs = dict(re.findall(r"(\w+): job (\d+)", cluster("bash", "sweep.sh", "--exclusive")))
    assert list(jobs) == ["tuning", "points", "collect"]

    def has_claim_on_n3():
        pids = {process.pid for process in cluster.processes(SLURMD_NODENAME="n3")}
        with suppress(OSError, ValueError):
            return any(json.loads(one.read_text())["pid"] in pids for one in out.glob("tuning/.claims/*"))
        return False

    wait_until(has_claim_on_n3, wall_s=JOB_WALL_S)
    cluster.kill_node("n3")
    before = run_ids(out)
    try:
        wait_until(lambda: (out / "sweep.png").exists(), wall_s=2 * JOB_WALL_S)
        assert cluster.wait_for_end(jobs["collect"]) == "COMPLETED", cluster.output(jobs["collect"])
    finally:
        cluster.start_node("n3")
    assert "4 of 4 points finished" in cluster.output(jobs["collect"])
    assert " of 4: " not in cluster.output(jobs["collect"]), "the arrays have left nothing to run"
    assert run_ids(out).items() > before.items()
    code, _, stderr = shell("sweep", file, *TUNED, "--out", tmp_path / "local", "--jobs=2", draws=False)
    assert code == 0, stderr
    assert_same_sweep(out, tmp_path / "local")


@pytest.fixture
def render_sweep(cluster, shell, tmp_path):
    """Return a function that writes sweep.sh for a tuned sweep, whose jobs are cancelled after the test."""

    def render_sweep(*arguments):
        (tmp_path / "small.toml").write_text(SMALL)
        options = (*TUNED[2:], "--folder", tmp_path / "runs", "--out", cluster.folder / "sweep.sh", "--force")
        code, _, stderr = shell("render", "slurm", tmp_path / "small.toml", *arguments, *options)
        assert code == 0, stderr

    yield render_sweep
    cluster("scancel", "--name=small")
    wait_until(lambda: not cluster("squeue", "--noheader"))


def stages(cluster, output):
    """Return the fields that Slurm shows for the three stages which a script has submitted."""
    jobs = re.findall(r"^\w+: job (\d+)", output, re.MULTILINE)
    assert len(jobs) == 3, output
    return [set(cluster("scontrol", "show", "job", job).split()) for job in jobs]


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(JOB_WALL_S)
def test_options_reach_the_stages(cluster, render_sweep):
    render_sweep("seed=1:6")
    options = ("--hold", "--mem-per-cpu=2G", "-t", "7", "--comment=mine")
    for fields in stages(cluster, cluster("bash", "sweep.sh", *options)):
        assert fields >= {"MinMemoryCPU=2G", "TimeLimit=00:07:00", "Comment=mine"}
    for options, expected in {
        "--time=1-2 --partition=short --account=lab": "TimeLimit=1-02:00:00 Partition=short Account=lab",
        "": "TimeLimit=UNLIMITED Partition=all",
    }.items():
        job = cluster("sbatch", "--parsable", *options.split(), "sweep.sh").strip()
        assert cluster.wait_for_end(job) == "COMPLETED", cluster.output(job)
        assert "for other options, use bash" in cluster.output(job)
        found = stages(cluster, cluster.output(job))
        cluster("scancel", "--name=small")
        assert all(fields >= set(expected.split()) for fields in found)
    job = cluster("sbatch", "--parsable", "--array=1", "sweep.sh").strip()
    assert cluster.wait_for_end(job) == "FAILED"
    assert cluster.output(f"{job}_1").startswith("--array: ")


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(JOB_WALL_S)
def test_refused_stage_cancels_the_earlier_one(cluster, render_sweep):
    """The array of the points exceeds MaxArraySize, unlike that of the tuning."""
    render_sweep("seed=1:30")
    output = cluster("bash", "-c", "! bash sweep.sh --hold 2>&1")
    assert "Invalid job array specification" in output
    assert cluster.wait_for_end(re.search(r"tuning: job (\d+)", output)[1]) == "CANCELLED"


@pytest.mark.engines
@pytest.mark.release
@pytest.mark.timeout(4 * JOB_WALL_S)
def test_paper_study_continues_from_a_copy(cluster, shell, tmp_path):
    """The cluster adds a seed and a condition, two tasks at a time, and the result equals a local sweep."""
    laptop, copy, local = (tmp_path / name for name in ("laptop", "on the cluster", "local"))
    whole = "variant=all radio.snr_db=9,18 seed=1:3"
    for project, axes in {laptop: "variant=all radio.snr_db=9 seed=1:2", local: whole}.items():
        file = write_paper_study(shell, project)
        code, _, stderr = shell(
            "sweep", file, *axes.split(), *PAPER, "--out", project / "runs/snr", draws=False
        )
        assert code == 0, stderr
    before = run_ids(laptop / "runs/snr")
    shutil.copytree(laptop, copy)
    shutil.rmtree(laptop)

    render = f"hearsay render slurm experiment.toml {whole} {' '.join(PAPER)} --folder runs/snr"
    commands = f'cd "$0" && {render} --parts 3 --jobs 2 --out sweep.sh && bash sweep.sh --time=20'
    collect = re.search(r"collect: job (\d+)", cluster("bash", "-c", commands, copy))[1]
    running = []

    def has_ended():
        states = cluster("squeue", "--noheader", "--array", "--format=%T").split()
        running.append(states.count("RUNNING"))
        return not states

    wait_until(has_ended, wall_s=3 * JOB_WALL_S)
    output = (copy / f"slurm-{collect}.out").read_text()
    assert cluster.wait_for_end(collect) == "COMPLETED", output
    assert max(running) == 2
    assert not re.search(r" of \d+: ", output), "the arrays have left nothing to run"
    assert run_ids(copy / "runs/snr").items() > before.items()
    assert_same_sweep(copy / "runs/snr", local / "runs/snr", (laptop, copy, local))
    stored = record(copy / "runs/snr")
    assert stored["tuning"]["on"] == "holdout"
    first, *others = tomllib.loads(file.read_text())["variants"]
    rates = {cell["settings"]["variant"]: cell["tuned"]["training.learning_rate"] for cell in stored["cells"]}
    assert rates == {first: OWN_CANDIDATE} | dict.fromkeys(others, 0.02)
    tables = [shell("table", one / "runs/snr", "--x", "radio.snr_db")[:2] for one in (copy, local)]
    assert tables[0] == tables[1]
    assert (tables[0][0], first in tables[0][1]) == (0, True)
