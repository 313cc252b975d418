"""Which folder has the model that a user asks for: that of a run, of its last stage, or one of a site."""

import sys
from pathlib import Path

from coordinator.results.log.parts import EVENTS
from protocol.errors import BadInput
from protocol.experiment.checks.script import require_known_model
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import last_stage
from protocol.host.status import STATUS
from protocol.host.storage.run_files import EXPERIMENT, parameters_file
from protocol.stored.rank import require_whole_model
from protocol.stored.reading import stored_experiment
from protocol.stored.site import SITE_LOG
from protocol.stored.site_models import FINISHED, held_models, hold_model, require_approved, site_models


def choose_model(folder: Path, run_id: str) -> Path:
    """Return the folder with the model to use, and name the run of a site's model; raises BadInput."""
    require_whole_model(folder)
    models = site_models(folder)
    held = held_models(folder)
    for place, site in held.items():
        if run_id == site.run_id:
            hold_model(place / parameters_file(site.device))
            sys.stderr.write(f"hearsay: using the model of run {run_id}, which is not approved\n")
            return place
    for place, site in models.items():
        if run_id in ("", site.run_id):
            hold_model(place / parameters_file(site.device))
            doubt = "" if (place / FINISHED).exists() else ", which this site is not known to have finished"
            sys.stderr.write(f"hearsay: using the model of run {site.run_id}{doubt}\n")
            return place
    if run_id:
        known: dict[str, str] = {}
        for place, site in models.items():
            remark = (
                " (in use)" if not known else "" if (place / FINISHED).exists() else " (may be unfinished)"
            )
            known.setdefault(site.run_id, site.run_id + remark)
        for site in held.values():
            known.setdefault(site.run_id, f"{site.run_id} (not approved)")
        remedy = (
            f"use one of {', '.join(known.values())}"
            if known
            else "name a site folder with a model, or leave it out"
        )
        raise BadInput(f"--run {run_id}: {folder} has no such model; {remedy}")
    require_approved(folder)
    if not (folder / EXPERIMENT).exists() and any(folder.glob(f"*/{SITE_LOG}")):
        raise BadInput(
            f"{folder}: has folders of devices; run hearsay report on it, and name {folder}/merged"
        )
    folder = last_stage(folder)
    if (folder / STATUS).exists() and not (folder / EXPERIMENT).exists() and not (folder / EVENTS).exists():
        raise BadInput(f"{folder}: has no model yet; hearsay status {folder} shows the state of its run")
    return folder


def find_run(run_dir: Path, run_id: str) -> tuple[Path, Experiment]:
    """Return folder and experiment of a run or its last stage; raises BadInput if its model is unknown."""
    run_dir = choose_model(run_dir, run_id)
    experiment = stored_experiment(run_dir)
    require_known_model(experiment, run_dir)
    return run_dir, experiment
