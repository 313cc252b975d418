"""`hearsay approve`: accepts a model that a site has held back, or terms that it has refused."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import report_errors
from protocol.errors import BadInput


def approve(
    folder: Annotated[Path, typer.Argument(metavar="FOLDER", help="A site folder.")],
    run_id: Annotated[
        str,
        typer.Option("--run", metavar="ID", help="Approve the model of this run (default: the newest)."),
    ] = "",
    terms: Annotated[
        bool,
        typer.Option("--terms", help="Instead of a model, accept the terms of the last refused run."),
    ] = False,
) -> None:
    """Put a model that a site has held back into use, or accept weaker terms.

    A site holds a model back if its policy says so, or if the model is useless and the old one is not. It
    refuses a run with less protection than an earlier one had. See `hearsay docs site-policy`.

    Example: hearsay approve model
    """
    with report_errors():
        from protocol.stored.site import read_site
        from protocol.stored.site_models import HELD, add_snapshot, awaiting_approval, held_models, read_held

        if terms and run_id:
            raise BadInput(f"--run {run_id}: names a model, and --terms approves none; leave one out")
        if terms:
            _approve_terms(folder)
            return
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
        typer.echo(f"the model of run {site.run_id} is in use")


def _approve_terms(folder: Path) -> None:
    """Give up only the protections that the last refused run lacks, so that no other run can profit."""
    from protocol.stored.site_protections import SiteTerms

    terms = SiteTerms.read(folder)
    if terms.refused is None:
        raise BadInput(
            f"{folder}: no terms await approval; name the --folder with which hearsay join has refused a run"
        )
    SiteTerms(required=terms.required.lowered_to(terms.refused)).write(folder)
    lost = " and ".join(terms.required.lost_in(terms.refused))
    typer.echo(f"runs in {folder} no longer need {lost}; join again")
