"""Renders an experiment for Kubernetes: a Job for the coordinator, and an Indexed Job for the devices.

The keys of the run derive from a token that Kubernetes makes. So the rendered text has no secret, and the
pods need no rights.
"""
# See docs/decisions/processes.md#the-secret-under-kubernetes

import re
from base64 import b64encode
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

from coordinator.launch.launcher import require_own_files, require_zmq
from coordinator.launch.resources.footprint import HEADROOM, MIB, footprint
from hearsay.deploy.containers import (
    PORT,
    Group,
    Yaml,
    device_groups,
    refuse_in_containers,
    to_yaml,
)
from hearsay.deploy.images import COORDINATOR, announce_builds, node_image
from protocol.errors import BadInput
from protocol.experiment.base.site_files import is_per_device, moved_name
from protocol.experiment.checks.trace import trace_key
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components
from protocol.experiment.files.toml_file import dump, files_copied, files_imported, files_read, with_files
from protocol.experiment.sections.trace import TRACE_KINDS
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.host.notes import note
from protocol.wire.node_calls import Survey

PULL_WALL_S = 600
"""How long the cluster may take to pull images, before all devices have joined."""
COORDINATOR_RESTARTS = 5
"""How often the coordinator is started again, on another node if its own is dead."""
MAX_FILES_BYTES = 180_000
"""Size of the files in a ConfigMap: `kubectl apply` refuses 256 KiB, and Base64 makes them a third longer."""
COORDINATOR_MIB, DEVICES_PER_MIB = 512, 10
"""Memory limit of the coordinator: twice what benchmarks.coordinator measures, or more."""
MAX_NAME = 40
"""Characters of the experiment's name in the names of objects, which have at most 63."""
USER = 10001
"""User of the images."""
Volume: TypeAlias = dict[str, Yaml]
SETTINGS = "experiment.toml"
IGNORE_SIGTERM = ("env", "--ignore-signal=TERM")
"""SIGTERM only moves a pod, so it must not end the run. After SIGKILL, a new pod continues it."""
TOKEN = "/secret/token"  # noqa: S105
GPU = "nvidia.com/gpu"
"""The resource that NVIDIA's device plugin offers."""
FINAL: Yaml = [1, 2, 3, 130]
"""Exit codes of processes that would end the same way again: failures, and 130 after `kill -INT`."""


@dataclass(frozen=True)
class Cluster:
    """What a cluster has."""

    registry: str = ""
    """Registry of the images, perhaps with a path; empty: the nodes have the images."""
    data_claim: str = ""
    """PersistentVolumeClaim with data sets; empty: none."""


def render_kubernetes(experiment: Experiment, survey: Survey, cluster: Cluster, *, cores: float) -> str:
    """Return the objects that run an experiment, for `kubectl apply`; cores: of the fastest device.

    Raises BadInput for an experiment that pods cannot run.
    """
    refuse_in_containers(experiment)
    require_zmq(experiment, "Kubernetes")
    require_own_files(experiment)
    if isinstance(gpus := experiment.resources.gpus, tuple):
        raise BadInput(f"resources.gpus = {list(gpus)}: Kubernetes chooses the GPUs; use all or none")
    if experiment.data.is_downloaded and not cluster.data_claim:
        raise BadInput(
            f"data.kind = {experiment.data.kind}: pods do not download it; put it on a volume, and name its "
            f"claim with --data"
        )
    experiment = with_worker_size(experiment, worker_size(experiment))
    run, objects = footprint(experiment, survey), _Objects(experiment, cluster)
    groups = device_groups(experiment, run.container_bytes, cores=cores)
    documents = [
        objects.account(),
        objects.secret(),
        objects.config_map(),
        objects.claim(HEADROOM * (run.disk_bytes or 0)),
        objects.service(),
        objects.coordinator(),
        *map(objects.devices, groups),
    ]
    head = f"# {experiment.name}: written by `hearsay render kubernetes`.\n{announce_builds(experiment)}"
    if experiment.resources.requests_gpus and experiment.resources.devices_per_gpu > worker_size(experiment):
        note(f"warning: resources.devices_per_gpu has no effect here: each pod requests 1 of {GPU}")
    return head + "---\n".join(map(to_yaml, documents))


def travelling_files(experiment: Experiment, *, has_claim: bool) -> dict[str, Path]:
    """Return the files that travel with a run, by name; has_claim: data, models and traces lie on a volume.

    Raises BadInput for files that a ConfigMap cannot hold.
    """
    found = {SETTINGS: Path()}
    for key, file in (files_copied if has_claim else files_read)(experiment).items():
        if has_claim and key in TRACE_KINDS:
            continue
        if is_per_device(file):
            raise BadInput(
                f"{key} = {file}: per-device files are not copied to the pods; put them on a volume, and "
                "name its claim with --data"
            )
        if file.is_dir():
            raise BadInput(f"{key}: {file} is a folder; put it on a volume, and name its claim with --data")
        if not re.fullmatch(r"[\w.-]+", file.name, re.ASCII) or found.setdefault(file.name, file) != file:
            raise BadInput(f"{key}: {file} needs a unique name that consists of letters, digits, _, - and .")
    for name, file in files_imported(experiment).items():
        if "/" in name:
            raise BadInput(f"{file}: packages are not copied to the pods; install this one in the image")
        found[name] = file
    del found[SETTINGS]
    if sum(file.stat().st_size for file in found.values()) > MAX_FILES_BYTES:
        raise BadInput(
            f"{', '.join(map(str, found.values()))}: more than {MAX_FILES_BYTES // 1000} kB together; put "
            f"data, models and traces on a volume, and name its claim with --data"
        )
    return found


class _Objects:
    """The objects of one run."""

    def __init__(self, experiment: Experiment, cluster: Cluster) -> None:
        self._experiment = experiment
        self._cluster = cluster
        self._files = travelling_files(experiment, has_claim=cluster.data_claim != "")
        self._name = f"hearsay-{re.sub(r'[^a-z0-9]+', '-', experiment.name.lower())[:MAX_NAME].strip('-')}"

    def _object(self, version: str, kind: str, name: str = "", **fields: Yaml) -> Yaml:
        metadata: Yaml = {"name": name or self._name, "labels": self._labels()}
        return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}

    def _labels(self, **more: str) -> Yaml:
        return {"app.kubernetes.io/name": "hearsay", "app.kubernetes.io/instance": self._name, **more}

    def account(self) -> Yaml:
        """Return the account that the token belongs to; it has no rights."""
        return self._object("v1", "ServiceAccount", automountServiceAccountToken=False)

    def secret(self) -> Yaml:
        """Return the secret into which Kubernetes puts the token."""
        account: Yaml = {"kubernetes.io/service-account.name": self._name}
        metadata: Yaml = {"name": self._name, "labels": self._labels(), "annotations": account}
        kind = "kubernetes.io/service-account-token"
        return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": kind}

    def config_map(self) -> Yaml:
        """Return the experiment with all its settings, and the files that it reads."""
        names = {
            key: f"/{'experiment' if file.name in self._files else 'data'}/{moved_name(file)}"
            for key, file in files_read(self._experiment).items()
        }
        if custom_components(self._experiment):
            names["folder"] = "/experiment"
        runtime = self._experiment.runtime
        patient = runtime.model_copy(update={"join_wall_s": max(runtime.join_wall_s, PULL_WALL_S)})
        experiment = with_files(self._experiment.model_copy(update={"runtime": patient}), names)
        contents: Yaml = {name: b64encode(file.read_bytes()).decode() for name, file in self._files.items()}
        return self._object("v1", "ConfigMap", data={SETTINGS: dump(experiment)}, binaryData=contents)

    def claim(self, num_bytes: int) -> Yaml:
        """Return the claim for the volume of the run folder."""
        storage: Yaml = {"requests": {"storage": f"{-(-num_bytes // (1024 * MIB))}Gi"}}
        spec: Yaml = {"accessModes": ["ReadWriteOnce"], "resources": storage}
        return self._object("v1", "PersistentVolumeClaim", spec=spec)

    def service(self) -> Yaml:
        """Return the headless service that gives the coordinator its host name."""
        selected = self._labels(**{"app.kubernetes.io/component": "coordinator"})
        spec: Yaml = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": selected}
        return self._object("v1", "Service", spec=spec)

    def coordinator(self) -> Yaml:
        """Return the Job of the coordinator, which continues its run when its pod is replaced."""
        memory = f"{COORDINATOR_MIB + self._experiment.devices // DEVICES_PER_MIB}Mi"
        job = "metadata.labels['batch.kubernetes.io/controller-uid']"
        folder = f"/runs/{self._experiment.name}-$(JOB)"
        container: dict[str, Yaml] = {
            "command": [
                *(*IGNORE_SIGTERM, "hearsay", "run", f"/experiment/{SETTINGS}", "--out", folder, "--resume"),
                *("--listen", f"tcp://0.0.0.0:{PORT}", "--secret", TOKEN),
            ],
            "env": [
                {"name": "JOB", "valueFrom": {"fieldRef": {"fieldPath": job}}},
                {"name": "XDG_STATE_HOME", "value": "/runs/.state"},
            ],
            "resources": {
                "requests": {"cpu": "0.5", "memory": memory},
                "limits": {"cpu": "1", "memory": memory},
            },
        }
        volumes: dict[str, Volume] = {"runs": {"persistentVolumeClaim": {"claimName": self._name}}}
        if self._cluster.data_claim and trace_key(self._experiment):
            volumes["data"] = self._data()
        return self._object(
            "batch/v1",
            "Job",
            spec={
                "backoffLimit": COORDINATOR_RESTARTS,
                "podFailurePolicy": _failures("coordinator", "FailJob"),
                "template": self._pod(
                    "coordinator", container, volumes, hostname="coordinator", subdomain=self._name
                ),
            },
        )

    def devices(self, group: Group) -> Yaml:
        """Return the Job of equal devices, with an index for each."""
        number = "$(JOB_COMPLETION_INDEX)" if group.device is None else str(group.device)
        size = {"cpu": f"{group.cores:.3f}", "memory": f"{group.memory_bytes // MIB}Mi"}
        size |= {GPU: "1"} if self._experiment.resources.requests_gpus else {}
        options = {
            "--coordinator": f"tcp://coordinator.{self._name}:{PORT}",
            "--device" if worker_size(self._experiment) == 1 else "--worker": number,
            "--secret": TOKEN,
            "--parts": "/experiment",
            "--connect-wall-s": str(PULL_WALL_S),
        }
        words = [word for option in options.items() for word in option]
        container: dict[str, Yaml] = {
            "command": [*IGNORE_SIGTERM, "python", "-P", "-m", "node", *words],
            "env": [{"name": "HEARSAY_DATA", "value": "/data"}],
            "resources": {"limits": size, "requests": size},
        }
        return self._object(
            "batch/v1",
            "Job",
            f"{self._name}-{group.name}",
            spec={
                "completionMode": "Indexed",
                "completions": group.replicas,
                "parallelism": group.replicas,
                "backoffLimitPerIndex": self._experiment.runtime.restarts,
                "podFailurePolicy": _failures("node", "FailIndex"),
                "template": self._pod("node", container, {"data": self._data()}, shareProcessNamespace=True),
            },
        )

    def _data(self) -> Volume:
        claim = self._cluster.data_claim
        volume: Yaml = {"claimName": claim, "readOnly": True}
        return {"persistentVolumeClaim": volume} if claim else {"emptyDir": {}}

    def _pod(self, name: str, container: dict[str, Yaml], volumes: dict[str, Volume], **fields: Yaml) -> Yaml:
        """Return a pod that the Pod Security Standard `restricted` admits; volume NAME is at /NAME."""
        # Each file by itself: in a mounted folder, files are links, whose targets change with the pod.
        files: list[Yaml] = [
            {"name": "experiment", "mountPath": f"/experiment/{file}", "subPath": file}
            for file in (SETTINGS, *self._files)
        ]
        token: Yaml = [{"key": "token", "path": "token"}]  # no pod starts before there is one
        volumes |= {"secret": {"secret": {"secretName": self._name, "defaultMode": 0o440, "items": token}}}
        registry = self._cluster.registry.rstrip("/")
        image = node_image(self._experiment) if name == "node" else COORDINATOR
        whole: dict[str, Yaml] = {
            "name": name,
            "image": f"{registry}/{image}" if registry else image,
            "imagePullPolicy": "Always" if registry else "IfNotPresent",
            **container,
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": volume, "mountPath": f"/{volume}"} for volume in volumes] + files,
        }
        user: dict[str, Yaml] = {"runAsNonRoot": True, "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER}
        return {
            "metadata": {"labels": self._labels(**{"app.kubernetes.io/component": name})},
            "spec": {
                **fields,
                "terminationGracePeriodSeconds": 1,
                "restartPolicy": "Never",  # the Job makes a new pod, on another node if this one is dead
                "automountServiceAccountToken": False,
                "securityContext": {**user, "seccompProfile": {"type": "RuntimeDefault"}},
                "containers": [whole],
                "volumes": [
                    {"name": "experiment", "configMap": {"name": self._name}},
                    *({"name": volume, **source} for volume, source in volumes.items()),
                ],
            },
        }


def _failures(container: str, action: str) -> Yaml:
    """Return what follows when a container fails; by default another pod takes its place."""
    final: Yaml = {"containerName": container, "operator": "In", "values": FINAL}
    return {
        "rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},  # it was moved
            {"action": action, "onExitCodes": final},
        ]
    }
