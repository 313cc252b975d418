"""The host's caches of data sets and pretrained models, which containers mount since they cannot download."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from hearsay.deploy.compose_input import escaped
from hearsay.deploy.containers import Yaml
from hearsay.deploy.host_paths import DATA
from hearsay.deploy.user_mounts import Mount
from protocol.experiment.experiment import Experiment
from protocol.host.notes import note
from protocol.host.storage.user_folders import expand_home, user_folder
from protocol.wire.node_calls import Survey

_MOVED_DATA = "/caches/data"
_HUGGING_FACE = "/caches/huggingface"


@dataclass(frozen=True)
class Caches:
    """What the containers of devices get from the host's caches."""

    data: Yaml = f"./data:{DATA}:ro"
    """The volume with image sets."""
    volumes: list[Yaml] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)
    overrides: tuple[str, ...] = ()
    """Settings with which devices find their files."""

    def beside(self, mounts: Sequence[Mount]) -> "Caches":
        """Return the caches with the image sets at another path, if a mount of the user needs theirs."""
        if not any(mount.target.is_relative_to(DATA) for mount in mounts):
            return self
        data: Yaml = f"./data:{_MOVED_DATA}:ro"
        if isinstance(self.data, Mapping):
            data = {**self.data, "target": _MOVED_DATA}
        return replace(self, data=data, environment=self.environment | {"HEARSAY_DATA": _MOVED_DATA})


def find_caches(experiment: Experiment, survey: Survey | None) -> Caches:
    """Return the caches that devices need, and say how to fetch what is missing; scripts have no survey."""
    if survey is None:
        return _caches_of_scripts()
    data = Caches.data
    if experiment.data.is_downloaded and not survey.data_missing:
        data = _volume(_data_folder(), DATA, read_only=True)
    elif experiment.data.is_downloaded:
        note(
            f"warning: data.kind = {experiment.data.kind}: is not in this host's cache, and containers "
            "cannot download; unless ./data has its files, render again with --fetch --force"
        )
    if not survey.hub_snapshot:
        return Caches(data)
    # The other models and data sets of the cache may be those of another site.
    snapshot = Path(survey.hub_snapshot)
    model = snapshot.parents[1]
    # Files of the model may be links into a store that all models share.
    shared = sorted({file.resolve() for file in snapshot.glob("*") if file.is_symlink()})
    hub = model.parent.resolve()
    paths = [hub / model.name, *(one for one in shared if one.is_relative_to(hub / "blobs"))]
    # Without the hub, only a commit is sure to be found in the cache.
    pinned = f'model.revision="{snapshot.name}"'
    if encoder := experiment.data.pretrained_encoder:
        pinned = f'data.encoder_model="{encoder.name}@{snapshot.name}"'
    return Caches(
        data,
        [_volume(one, f"{_HUGGING_FACE}/hub/{one.relative_to(hub)}", read_only=True) for one in paths],
        {"HF_HUB_CACHE": f"{_HUGGING_FACE}/hub", "HF_HUB_OFFLINE": "1"},
        (pinned,),
    )


def _caches_of_scripts() -> Caches:
    """Return the caches of Hugging Face and torch that exist, without the folder that has the user's token.

    They are writable, as for the same script on the host: `datasets` takes locks there even to read.
    """
    cache = _folder("XDG_CACHE_HOME", Path(os.path.expanduser("~/.cache")))  # noqa: PTH111  # never raises
    hugging_face = _folder("HF_HOME", cache / "huggingface")
    defaults = {
        "HF_HUB_CACHE": (hugging_face / "hub", f"{_HUGGING_FACE}/hub"),
        "HF_DATASETS_CACHE": (hugging_face / "datasets", f"{_HUGGING_FACE}/datasets"),
        "TORCH_HOME": (cache / "torch", "/caches/torch"),
    }
    volumes = []
    environment = {"HF_HUB_OFFLINE": "1"}
    for variable, (default, target) in defaults.items():
        if (folder := _folder(variable, default)).is_dir():
            volumes.append(_volume(folder, target, read_only=False))
            environment[variable] = target
    note(
        "note: containers cannot download; if the script does, run it once on this host before you render, "
        "so that its files are in its folder or in the caches of Hugging Face or torch"
    )
    return Caches(volumes=volumes, environment=environment)


def _data_folder() -> Path:
    """Return the folder in which local devices find data sets."""
    for variable in ("HEARSAY_DATA", "HEARSAY_CACHE"):
        if named := os.environ.get(variable):
            return expand_home(named, variable)
    return user_folder("XDG_CACHE_HOME", ".cache")


def _folder(variable: str, default: Path) -> Path:
    return Path(os.path.expanduser(os.environ.get(variable) or default))  # noqa: PTH111


def _volume(folder: Path, target: str, *, read_only: bool) -> Yaml:
    return {
        "type": "bind",
        "source": escaped(str(folder.resolve())),
        "target": target,
        "read_only": read_only,
    }
