"""Accepts a model that a site has held back, or terms that it has refused."""

from pathlib import Path

from protocol.errors import BadInput
from protocol.stored.site import read_site
from protocol.stored.site_models import HELD, add_snapshot, awaiting_approval, held_models, read_held
from protocol.stored.site_protections import SiteTerms


def approve_model(folder: Path, run_id: str) -> str:
    """Put a held model into use, by default the newest; return a line that says so. Raises BadInput."""
    models = held_models(folder)
    if not models and read_site(folder) is None:
        raise BadInput(f"{folder}: not a site folder with a model; name the --folder of hearsay join")
    if run_id:
        chosen = next(((place, site) for place, site in models.items() if site.run_id == run_id), None)
    else:
        chosen = awaiting_approval(folder)
    if chosen is None:
        which = f"model of run {run_id}" if run_id else "new model"
        others = ", ".join(site.run_id for site in models.values())
        remedy = f"--run can name {others}" if others else "hearsay status shows the one in use"
        raise BadInput(f"{folder}: no {which} awaits approval; {remedy}")
    place, site = chosen
    held = read_held(place)
    try:
        add_snapshot(folder, place, site, held.finished if held else None)
        (place / HELD).unlink(missing_ok=True)
    except OSError as error:
        raise BadInput(f"{folder}: cannot be written ({error.strerror})") from error
    return f"the model of run {site.run_id} is in use"


def approve_terms(folder: Path) -> str:
    """Give up only the protections that the last refused run lacks, so that no other run can profit."""
    terms = SiteTerms.read(folder)
    if terms.refused is None:
        raise BadInput(
            f"{folder}: no terms await approval; name the --folder with which hearsay join has refused a run"
        )
    SiteTerms(required=terms.required.lowered_to(terms.refused)).write(folder)
    lost = " and ".join(terms.required.lost_in(terms.refused))
    return f"runs in {folder} no longer need {lost}; join again"
