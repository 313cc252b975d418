"""A status as operators see it: with a verdict, and with the model in use."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from pydantic import BaseModel

from protocol.errors import BadInput
from protocol.host.status import Status
from protocol.host.storage.run_files import parameters_file
from protocol.stored.site_models import awaiting_approval, read_finished, read_held, site_models
from protocol.stored.site_privacy import PrivacyStatus
from protocol.stored.verdicts import read_verdict
from protocol.wire.messages.validation import Choice

HEALTHY = ("waiting", "starting", "training", "finishing", "finished")


class ModelInUse(BaseModel):
    """The model with which `hearsay predict` would answer."""

    run_id: str
    age_s: float
    score_name: str = ""
    score: float | None = None
    """The score of the common model."""
    final_rounds: int = 0
    """The number of rounds in which the model has also trained on held-out rows, after it was scored."""
    choices: dict[int, Choice] = {}
    """For each device with a verdict: whether it uses the common model or a personal one, and its scores."""


class HeldModel(BaseModel):
    """A newer model that awaits `hearsay approve`."""

    run_id: str
    reason: str
    score_name: str = ""
    score: float | None = None
    choices: dict[int, Choice] = {}


class Health(Status):
    """The output of `hearsay status`."""

    healthy: bool
    model: ModelInUse | None
    held_model: HeldModel | None = None
    privacy: PrivacyStatus | None = None
    site_policy: str | None = None
    """The file that the site folder remembers."""
    resume: str | None = None
    """How to continue a run that has not finished."""


def health_of(status: Status, folder: Path | None, now_s: float) -> Health:
    """Return the health of the process with a status and a folder; now_s: Unix time."""
    model = None
    for place, site in list(site_models(folder).items() if folder else ())[:1]:
        with suppress(OSError, BadInput):
            written_s = (place / parameters_file(site.device)).stat().st_mtime
            model = ModelInUse(run_id=site.run_id, age_s=now_s - written_s)
            if finished := read_finished(place):
                model.score_name, model.score = finished.score_name, finished.score
                model.final_rounds = finished.final_rounds
            model.choices = choices_in(place, [site.device])
    has_failed = status.last_run is not None and status.last_run.state == "failed"
    is_healthy = status.state == "finished" or (status.state in HEALTHY and not has_failed)
    return Health(**dict(status), healthy=is_healthy, model=model, held_model=_held_model(folder))


def choices_in(folder: Path, devices: Iterable[int]) -> dict[int, Choice]:
    """Return the choice of each of some devices that has a readable verdict in a folder."""
    choices = {}
    for device in devices:
        with suppress(BadInput):
            if verdict := read_verdict(folder, device):
                choices[device] = Choice.of(verdict)
    return choices


def _held_model(folder: Path | None) -> HeldModel | None:
    with suppress(OSError, BadInput):
        if folder and (found := awaiting_approval(folder)):
            place, site = found
            if (held := read_held(place)) and held.finished:
                score = held.finished.model_dump(include={"score_name", "score"})
                return HeldModel(
                    run_id=site.run_id, reason=held.reason, choices=choices_in(place, [site.device]), **score
                )
    return None
