"""Renders an experiment as a job script for Slurm: a task for each device or worker."""

import shlex
import sys
from collections.abc import Sequence
from pathlib import Path

from coordinator.launch.launcher import require_zmq
from coordinator.launch.resources.footprint import MIB, footprint, task_limit_bytes
from protocol.experiment.experiment import Experiment
from protocol.experiment.workers import num_workers, with_worker_size, worker_size
from protocol.wire.node_calls import Survey

STOP_WALL_S = 60
"""Time before the job's limit at which the run ends, with parameters, summary and report."""


def render_slurm(experiment: Experiment, survey: Survey, file: Path, overrides: Sequence[str]) -> str:
    """Return the job script of an experiment, which was read from a file with overrides.

    Raises BadInput for an experiment that tasks of a job cannot run.
    """
    require_zmq(experiment, "Slurm")
    experiment = with_worker_size(experiment, worker_size(experiment))
    cores = experiment.runtime.torch_threads
    memory_bytes = task_limit_bytes(experiment, footprint(experiment, survey), survey)
    settings = [part for override in overrides for part in ("--set", override)]
    which = "--device" if worker_size(experiment) == 1 else "--worker"
    run = shlex.join(["hearsay", "run", str(file), *settings])
    return f"""\
#!/bin/bash
# {experiment.name}: written by `hearsay render slurm`. Options of sbatch replace the same ones in this file.
# To request memory or GPUs by another option, such as --mem, remove their line below: Slurm refuses both.
#SBATCH --job-name={experiment.name}
#SBATCH --ntasks={num_workers(experiment)}
#SBATCH --cpus-per-task={cores}
#SBATCH --mem-per-cpu={-(-memory_bytes // (cores * MIB))}M
{_gpu_request(experiment)}
#SBATCH --no-kill
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --signal=B:TERM@{STOP_WALL_S}

if [ -z "$SLURM_JOB_ID" ]; then
    echo "$0: the script of a single run must be submitted; use sbatch OPTIONS $0" >&2
    exit 2
fi

export PATH={shlex.quote(str(Path(sys.executable).parent))}:$PATH
folder=${{1:-runs/{experiment.name}-$SLURM_JOB_ID}}
port=$((20000 + SLURM_JOB_ID % 10000))
key=$(mktemp)

# Runs one device, and starts it again if a signal kills it. Standard input has the key of the run.
device() {{
    read -r join_key
    trap : TERM  # wait until the device has written its parameters
    for ((start = 0; start <= {experiment.runtime.restarts}; start++)); do
        python -P -m node --coordinator "$1" {which} "$SLURM_PROCID" --key /dev/stdin <<< "$join_key"
        status=$?
        ((status > 128 && status != 143)) || break  # 143: SIGTERM, which also ends jobs
    done
    return $status
}}

(
    until [ -s "$key" ]; do  # the coordinator, process $$, writes it
        kill -0 $$ 2> /dev/null || exec rm "$key"
        sleep 0.2
    done
    srun --label --no-kill --kill-on-bad-exit=0 --wait=0 --cpus-per-task="$SLURM_CPUS_PER_TASK" \\
        bash -c "$(declare -f device); device tcp://$(hostname):$port" < "$key"
) &

# The coordinator replaces this shell, so that it receives the signal before the time limit.
exec {run} \\
    --resume --out "$folder" --listen "tcp://0.0.0.0:$port" --key "$key"
"""


def _gpu_request(experiment: Experiment) -> str:
    """Return the line that requests GPUs, without which a job gets none.

    Not --ntasks-per-gpu: later versions of srun refuse it together with --cpus-per-task.
    """
    gpus, sharing = experiment.resources.gpus, experiment.resources.devices_per_gpu
    if isinstance(gpus, tuple):  # they count among those that the job has on a node
        return f"#SBATCH --gpus-per-node={max(gpus) + 1}"
    if gpus != "all":  # a cluster without GPUs would refuse the job
        return "# No GPU is requested; for that, render with --set resources.gpus=all."
    if 0 < sharing <= worker_size(experiment):
        return "#SBATCH --gpus-per-task=1"
    return f"#SBATCH --gpus={-(-experiment.devices // (sharing or experiment.devices))}"
