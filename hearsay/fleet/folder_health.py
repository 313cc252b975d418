"""Judges a site or coordinator by its folder, also if its process was killed or keeps no status."""

import json
from contextlib import suppress
from pathlib import Path
from time import time
from typing import get_args

import psutil

from protocol.errors import BadInput
from protocol.experiment.files.stages import last_stage
from protocol.host.status import REFRESH_WALL_S, STATUS, Active, Note, Status, this_host
from protocol.host.storage.run_files import find_checkpoints
from protocol.stored.health import Health, ModelInUse, choices_in, health_of
from protocol.stored.reading import read_object, stored_settings
from protocol.stored.remembered_policy import remembered_policy
from protocol.stored.site import SITE_LOG, Site, read_site
from protocol.stored.site_privacy import PrivacyStatus, privacy_status

STALE_WALL_S = 6 * REFRESH_WALL_S


def read_health(folder: Path) -> Health:
    """Return the health of the process that owns a folder; raises BadInput or OSError."""
    given = folder
    folder = last_stage(folder)
    health = _read_health(folder)
    if health.role == "coordinator" or health.state in ("stopped", "dead"):
        health.resume = _how_to_resume(given, health)
    try:
        policy = remembered_policy(folder)
        health.site_policy = str(policy) if policy else None
        health.privacy = privacy_status(folder) if health.role == "site" else _privacy_of_run(folder)
    except BadInput as error:
        health.last_warning = Note(message=str(error), time_s=time())
    return health


def _how_to_resume(folder: Path, health: Health) -> str | None:
    """Return the command that continues a run, unless it has finished or is under way."""
    if health.role == "site":
        return "repeat the command that started this site"
    if health.state not in ("finished", "stopped", "failed", "dead"):
        return None
    from coordinator.launch.resuming import resume_command

    with suppress(OSError, BadInput):
        return resume_command(folder)
    return None


def _privacy_of_run(folder: Path) -> PrivacyStatus | None:
    """Return the largest epsilon of a device, once the run has a summary."""
    with suppress(OSError, ValueError):
        summary = read_object(folder / "summary.json")
        if summary.get("epsilon") is not None and "epsilon_caveats" in summary:
            return PrivacyStatus(epsilon=summary["epsilon"], caveats=summary["epsilon_caveats"])
    return None


def _read_health(folder: Path) -> Health:
    status = None
    try:
        status = Status.model_validate_json((folder / STATUS).read_bytes())
    except FileNotFoundError, NotADirectoryError:
        if site := read_site(folder):
            return _of_site(folder, site)
    except ValueError:  # as after a power failure
        status = Status(state="unknown", detail=f"{STATUS} is damaged; the next start replaces it")
    if status is None or _has_later_summary(folder):
        return _of_run(folder)
    if status.state in (*get_args(Active), "unresponsive"):
        _check_process_(status)
    return health_of(status, folder, time())


def _has_later_summary(folder: Path) -> bool:
    """Say whether the devices of a killed coordinator have finished the run."""
    with suppress(OSError, ValueError):
        is_later = (folder / "summary.json").stat().st_mtime > (folder / STATUS).stat().st_mtime
        return is_later and read_object(folder / "summary.json").get("how") == "finished"
    return False


def _check_process_(status: Status) -> None:
    try:
        found = psutil.Process(status.pid).status() if status.host == this_host() else None
    except psutil.Error as error:
        found = psutil.STATUS_ZOMBIE if isinstance(error, psutil.NoSuchProcess) else None
    if found == psutil.STATUS_ZOMBIE:
        status.state, status.detail = "dead", f"process {status.pid} ended while {status.state}"
    elif found == psutil.STATUS_STOPPED:
        status.state, status.detail = "unresponsive", f"process {status.pid} is suspended"
    elif (age_s := abs(time() - status.time_s)) > STALE_WALL_S:
        status.state = "unresponsive"
        status.detail = f"no update for {age_s:.0f} s: the process is frozen or gone, or its disk is full"


def _planned_rounds(folder: Path) -> int | None:
    with suppress(OSError, ValueError):
        return stored_settings(folder).table.get("rounds")
    return None


def _of_site(folder: Path, site: Site) -> Health:
    """Judge a site that keeps no status, as in release 0.4, by its checkpoints or its log."""
    health = health_of(Status(state="unknown", run_id=site.run_id, device=site.device), folder, time())
    health.round = max(find_checkpoints(folder).get(site.device, ()), default=None)
    with suppress(ValueError, LookupError):
        log = max(folder.glob(f"{SITE_LOG}/*.jsonl"), key=lambda file: (len(file.name), file.name))
        health.round = json.loads(log.read_bytes().rsplit(b"\n", 2)[-2])["message"]["rounds"]  # of Done
    health.rounds = _planned_rounds(folder)
    health.detail = "this site keeps no status; hearsay join does from release 0.5 on"
    if health.model and health.model.run_id == site.run_id and health.round and health.round == health.rounds:
        health.state, health.healthy = "finished", True
    return health


def _of_run(folder: Path) -> Health:
    """Judge a run by the end of its log and by its summary."""
    from coordinator.results.folder.run_folder import SUMMARY, find_run_id, has_run, parameter_files
    from coordinator.results.log.event_log import is_written
    from hearsay.dashboard.run_files import read_status, read_stored_summary  # slow, and sites need none

    if not has_run(folder):
        raise BadInput(
            f"{folder}: not a site folder or run folder; name the --folder of hearsay join, or runs/NAME"
        )
    how, summary, run_id = read_status(folder), read_stored_summary(folder), find_run_id(folder)
    status = Status(role="coordinator", run_id=run_id, round=summary.get("rounds"))
    status.rounds, status.metrics = _planned_rounds(folder), summary.get("metrics_mean", {})
    if how == "finished" or how == "stopped" or how == "failed":
        status.state = how
    else:
        status.state = "dead" if not is_written(folder) else "waiting" if how == "starting" else "training"
    if how == summary.get("how"):
        ended_s = (folder / SUMMARY).stat().st_mtime
        if how == "finished" and (reason := summary.get("invalid_reason")):
            status.state, status.last_error = "failed", Note(message=reason, time_s=ended_s)
        elif summary.get("devices_without_model"):
            status.state = "failed"
            status.last_error = Note(message="not all models could be written", time_s=ended_s)
        elif lost := ", ".join(map(str, summary.get("devices_lost", ()))):
            status.last_error = Note(message=f"devices lost until the end: {lost}", time_s=ended_s)
    health = health_of(status, None, time())
    if files := parameter_files(folder):
        name, age_s = summary.get("score", {}).get("name", "accuracy"), time() - files[0].stat().st_mtime
        health.model = ModelInUse(
            run_id=run_id, age_s=age_s, score_name=name, score=summary.get("score_mean")
        )
        health.model.final_rounds = summary.get("final_rounds", 0)
        health.model.choices = choices_in(folder, range(summary.get("devices", 0)))
    return health
