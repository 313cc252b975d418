"""Check of a cluster: whether its nodes have the capacity for all devices."""

import json
import sys
from collections import Counter
from collections.abc import Mapping

from coordinator.launch.resources.footprint import Footprint, memory_limit_bytes, task_limit_bytes
from coordinator.launch.resources.programs import Answer, Command
from hearsay.doctor.facts import Cluster, ClusterNode
from hearsay.doctor.finding import MIB, UNKNOWN, Finding, green, red, release, size, yellow
from hearsay.doctor.launchers import Launcher
from protocol.experiment.experiment import Experiment
from protocol.host.extras import install_command
from protocol.wire.node_calls import Survey

COMMAND_WALL_S = 20.0
"""How long a cluster may take to list its nodes."""
_RAY_NODES = """
import json, ray
ray.init(logging_level="ERROR", log_to_driver=False)
print(json.dumps([node["Resources"] for node in ray.nodes() if node["Alive"]]))
"""
"""Prints the resources of each node of Ray's cluster; without one, starts one on this host, as a run does."""
COMMANDS: Mapping[Launcher, Command] = {
    "ray": Command((sys.executable, "-c", _RAY_NODES), 2 * COMMAND_WALL_S),
    "slurm": Command(("sinfo", "--noheader", "--Node", "--format=%t %P %c %m"), COMMAND_WALL_S),
    "kubernetes": Command(("kubectl", "get", "nodes", "--output=json"), COMMAND_WALL_S),
}
REMEDIES: Mapping[Launcher, str] = {
    "ray": f"{install_command('ray')}, or correct RAY_ADDRESS",
    "slurm": "run this on a login node of the cluster, where sbatch works",
    "kubernetes": "install kubectl, and name a cluster with KUBECONFIG or kubectl config use-context",
}
MIN_KUBERNETES_VERSION = "1.29"
"""Oldest version in which jobs have `backoffLimitPerIndex` by default."""
USABLE = ("idle", "mix", "alloc", "comp", "plnd")
"""States of Slurm's nodes that run jobs, now or later."""
UNITS = {"": 1.0, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12}
UNITS |= {"Ki": 2.0**10, "Mi": 2.0**20, "Gi": 2.0**30, "Ti": 2.0**40}
"""Suffixes of Kubernetes' quantities."""
CLOSED = ("NoSchedule", "NoExecute")
"""Effects of taints with which a node takes no pods: it is one of the control plane, or dead."""


def read_cluster(launcher: Launcher, answer: Answer | None) -> Cluster:
    """Parse the list of nodes that a cluster's command printed; None: there is no such command."""
    if answer is None:
        return Cluster(fault=f"no {COMMANDS[launcher].words[0]} command")
    if answer.fault:
        return Cluster(fault=answer.fault)
    parse = {"slurm": _slurm_nodes, "ray": _ray_nodes, "kubernetes": _pod_nodes}[launcher]
    try:
        return Cluster(tuple(parse(answer.stdout)))
    except (ValueError, KeyError) as error:
        return Cluster(fault=f"{COMMANDS[launcher].words[0]} printed no list of nodes ({error})")


def _slurm_nodes(text: str) -> list[ClusterNode]:
    rows = [line.split() for line in text.splitlines()]
    return [
        ClusterNode(partition.rstrip("*"), float(cores.rstrip("+")), MIB * int(mib.rstrip("+")))
        for state, partition, cores, mib in rows
        if state.startswith(USABLE) and not state.endswith("*")  # which does not respond
    ]


def _ray_nodes(text: str) -> list[ClusterNode]:
    # Ray reserves no memory.
    return [ClusterNode("", one.get("CPU", 0.0), memory_bytes=sys.maxsize) for one in json.loads(text)]


def _pod_nodes(text: str) -> list[ClusterNode]:
    free = [
        (one["status"]["allocatable"], one["status"].get("nodeInfo", {}).get("kubeletVersion", ""))
        for one in json.loads(text)["items"]
        if not any(taint["effect"] in CLOSED for taint in one["spec"].get("taints", ()))
    ]
    return [
        ClusterNode("", _quantity(one["cpu"]), int(_quantity(one["memory"])), kubelet)
        for one, kubelet in free
    ]


def _quantity(text: str) -> float:
    """Parse a quantity of Kubernetes, such as 3920m or 16Gi."""
    number = text.rstrip("".join(UNITS))
    return float(number) * UNITS[text.removeprefix(number)]


def nodes(
    launcher: Launcher, cluster: Cluster, experiment: Experiment, run: Footprint, survey: Survey | None = None
) -> Finding:
    """Compare the devices with the capacity of the cluster, or of its largest partition."""
    if cluster.fault:
        if "forbidden" in cluster.fault.lower():
            remedy = "compare the devices with your quota: kubectl describe quota"
            return yellow("nodes", cluster.fault, remedy)
        remedy = REMEDIES[launcher]
        return red("nodes", cluster.fault, remedy, (launcher,))
    if run.device_bytes is None:
        return yellow("nodes", UNKNOWN)
    cores, memory_bytes = experiment.runtime.torch_threads, memory_limit_bytes(max(run.container_bytes))
    if launcher == "slurm" and survey is not None:
        memory_bytes = task_limit_bytes(experiment, run, survey)
    capacity = Counter({"": 0})
    for node in cluster.nodes:
        processes = min(int(node.cores / cores), node.memory_bytes // memory_bytes)
        capacity[node.partition] += processes * run.worker_size
    [(partition, fits)] = capacity.most_common(1)
    needs = f"{cores} cores" + (f" and {size(memory_bytes)}" if launcher != "ray" else "")
    where = f"partition {partition}" if partition else "the cluster"
    each = "each" if run.worker_size == 1 else f"each worker of {run.worker_size}"
    found = f"{where} has the capacity for {fits} devices, {each} with {needs}"
    if fits < run.devices:
        remedy = f"use at most {fits} devices, or more nodes" if fits else "use larger nodes"
        return red("nodes", found, remedy, (launcher,), fits)
    newest = max((node.kubelet for node in cluster.nodes), key=release)
    if newest and release(newest) < release(MIN_KUBERNETES_VERSION):  # the control plane may be newer
        found += f"; its nodes have Kubernetes {newest}"
        remedy = f"the server needs {MIN_KUBERNETES_VERSION} or newer: see kubectl version"
        return yellow("nodes", found, remedy, fits)
    return green("nodes", found, fits)
