"""The files of a pretrained model: a folder of the user, or one download per host from the hub."""

import logging
import os
from contextlib import suppress
from pathlib import Path
from threading import RLock
from time import monotonic
from typing import Any
from urllib.parse import quote

import psutil

from protocol.errors import BadInput, HearsayError
from protocol.experiment.sections.learning import EncoderModel, Model
from protocol.host.cgroup import free_memory_bytes
from protocol.host.downloading import wait_for_download
from protocol.host.extras import require_extra
from protocol.host.notes import say
from protocol.host.storage.cache import cache_folder
from protocol.host.storage.files import list_folder

CONFIG = "config.json"
WEIGHTS = "model.safetensors"
PROGRESS_WALL_S = 2.0
_WANTED: dict[str, Any] = {  # neither code nor pickles
    "allow_patterns": ["*.json", "*.txt", "*.model", "*.jinja", WEIGHTS, "model*-of-*.safetensors"],
    "ignore_patterns": ["*/*"],
}


def refusal(model: Model, reason: str) -> BadInput:
    """Return the error for a model that cannot be used."""
    key = "data.encoder_model" if isinstance(model, EncoderModel) else "model.name"
    return BadInput(f"{key} = {model.name}: {reason}")


def first_line(error: BaseException) -> str:
    """Return the beginning of a library's message."""
    return str(error).strip().partition("\n")[0][:200] or type(error).__name__


def locate(model: Model) -> Path:
    """Return the folder of a model, which is downloaded if this host lacks it; raises BadInput."""
    key = "data.encoder" if isinstance(model, EncoderModel) else "model.kind"
    require_extra(f"{key} = pretrained", "pretrained", ("transformers", "peft"))
    if model.folder:
        if not Path(model.folder).is_dir():
            raise refusal(model, "there is no such folder")
        return _checked(model, Path(model.folder))
    # The link marks a complete download, and keeps the revision when other programs fetch a newer one.
    if ((link := _link(model, model.revision)) / CONFIG).is_file():
        return link.resolve()
    try:
        folder = wait_for_download(lambda: _download(model))
    except BadInput:
        if (fetched := _fetched_by_others(model)) is None:
            raise
        return _checked(model, fetched)  # it may lack files, so it gets no link
    except BaseException:  # the download's thread ends with the process, before it can remove its file
        for file in psutil.Process().open_files():
            if file.path.endswith(".incomplete"):
                Path(file.path).unlink(missing_ok=True)
        raise
    _checked(model, folder)
    for one in (link, _link(model, folder.name)):
        with suppress(OSError):  # a read-only cache, or another device was first
            one.parent.mkdir(parents=True, exist_ok=True)
            if not (one / CONFIG).is_file():
                one.unlink(missing_ok=True)
            one.symlink_to(folder)
    return folder


def revision_of(model: Model) -> str:
    """Return the commit that this host has of a model of the hub; empty for any other model."""
    return locate(model).name if model.is_pretrained and not model.folder else ""


def require_memory(model: Model, num_bytes: int) -> None:
    """Raise BadInput if weights of this size do not fit into the free memory."""
    if num_bytes > (free := free_memory_bytes()):
        sizes = f"its weights need {num_bytes / 1e9:.3g} GB of memory, and {free / 1e9:.3g} GB are free"
        raise refusal(model, f"{sizes}; use a smaller model")


def _link(model: Model, revision: str) -> Path:
    return cache_folder() / f"pretrained-{os.getuid()}" / quote(f"{model.name}@{revision}", safe="@")


def _checked(model: Model, folder: Path) -> Path:
    names = [file.name for file in list_folder(folder) if file.exists()]
    if CONFIG not in names:
        raise refusal(model, f"has no {CONFIG}; name a complete transformers model")
    if not any(name.startswith(WEIGHTS) for name in names):
        raise refusal(model, f"has no {WEIGHTS}, and pickles are never read; save it with save_pretrained")
    return folder


def _download(model: Model) -> Path:
    from huggingface_hub import errors, hf_hub_download, snapshot_download

    logging.getLogger("huggingface_hub").setLevel(logging.ERROR)
    name, revision, progress = model.name, model.revision or None, _progress(model.name)
    try:
        files = snapshot_download(name, revision=revision, dry_run=True, tqdm_class=progress, **_WANTED)
        if not files:
            raise refusal(model, f"has no {CONFIG}; name a complete transformers model")
        require_memory(model, sum(file.file_size or 0 for file in files))
        if num_bytes := sum(file.file_size or 0 for file in files if file.will_download):
            say(f"{name}: downloading {num_bytes / 1e6:,.0f} MB")
        # The configuration comes last, since it marks a complete download.
        for file in sorted(files, key=lambda file: file.filename == CONFIG):
            hf_hub_download(name, file.filename, revision=file.commit_hash, tqdm_class=progress)
        # This records the commit of the revision in the hub's cache, which a load without a network needs.
        return Path(snapshot_download(name, revision=revision, tqdm_class=progress, **_WANTED))
    except HearsayError:
        raise
    except errors.HFValidationError as error:
        raise refusal(
            model, "is neither a folder nor a model name on the Hugging Face Hub, such as OWNER/MODEL"
        ) from error
    except Exception as error:  # of the hub's client, of its HTTP library, or of the disk
        raise refusal(model, _explain(model, error)) from error


def _fetched_by_others(model: Model) -> Path | None:
    from huggingface_hub import snapshot_download

    with suppress(OSError, ValueError):
        folder = snapshot_download(
            model.name, revision=model.revision or None, local_files_only=True, **_WANTED
        )
        if Path(folder, CONFIG).is_file():
            return Path(folder)
    return None


def _explain(model: Model, error: BaseException) -> str:
    if getattr(getattr(error, "response", None), "status_code", None) in (401, 403, 404):
        what = f"revision {model.revision} of this model" if model.revision else "such model"
        return f"is not a folder, and the hub has no {what}; correct it, or set HF_TOKEN if it is gated"
    if error.__cause__:
        return _explain(model, error.__cause__)
    return f"cannot be downloaded ({first_line(error)}); check network and disk, or name a folder with it"


def _progress(name: str) -> Any:  # noqa: ANN401
    """Return a class of progress bars that write lines, since stderr is a pipe or a log."""
    from tqdm import tqdm

    class Lines(tqdm):  # type: ignore[misc]
        monitor_interval = 0

        def __init__(self, *args: object, **options: object) -> None:
            super().__init__(*args, **options | {"disable": True})
            self.counts_bytes, self.said_s = options.get("unit") == "B", monotonic()

        def update(self, n: float | None = 1) -> None:
            self.n += n or 0
            if self.counts_bytes and self.total and monotonic() - self.said_s >= PROGRESS_WALL_S:
                self.said_s = monotonic()
                say(f"{name}: {self.n / 1e6:,.0f} of {self.total / 1e6:,.0f} MB")

    Lines.set_lock(RLock())  # in place of a semaphore, which a forked process would leave behind
    return Lines
