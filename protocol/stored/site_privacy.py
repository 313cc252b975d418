"""The privacy that a site has spent in all runs of its folder, summed from their records."""

import json
from dataclasses import dataclass
from math import fsum
from pathlib import Path

from pydantic import BaseModel

from protocol.data.epsilon_caveats import MARK
from protocol.errors import BadInput
from protocol.experiment.sections.privacy import Privacy
from protocol.host.storage.files import read_stored
from protocol.host.storage.run_files import EXPERIMENT, privacy_file
from protocol.stored.privacy_spent import PrivacySpent, read_privacy_spent
from protocol.stored.reading import StoredSettings
from protocol.stored.site import DISCLOSURES, RECORD_EVENTS, RECORD_SETTINGS, RECORD_TOTALS, read_site
from protocol.stored.site_models import earlier_runs

SPENT = "privacy"
CAVEATS = "epsilon_caveats"
"""Entries of the totals of a record."""
_REMEDY = "restore it, since the privacy that was spent is unknown without it"
_UNRECORDED = f"epsilon is {MARK}: this site has not recorded its caveats; see the summary of the run"


@dataclass
class RunPrivacy:
    """What one run has cost a site, whether it has finished or not."""

    settings: Privacy
    spent: PrivacySpent
    caveats: tuple[str, ...] = (_UNRECORDED,)
    is_evaluation: bool = False

    @property
    def is_guaranteed(self) -> bool:
        """Whether the run is private, and has spent nothing under a caveat."""
        return self.settings.is_on and not (self.spent.steps and self.caveats)

    @property
    def is_unbounded(self) -> bool:
        """Whether the run has trained without noise, or with noise that others can compute."""
        return not self.settings.is_on or (self.spent.steps > 0 and not self.settings.secret)


class PrivacyStatus(BaseModel):
    """The epsilons that `hearsay status` shows."""

    epsilon: float | None
    """Of the current or last run; None if that has no privacy."""
    caveats: tuple[str, ...] = ()
    """Why that epsilon is no guarantee."""
    num_runs: int | None = None
    """The private runs of a site folder."""
    total_epsilon: float | None = None
    total_delta: float | None = None
    is_total_guaranteed: bool | None = None
    """Whether all runs of the folder were private, and none has a caveat."""


def privacy_of_runs(folder: Path) -> dict[str, RunPrivacy]:
    """Return the runs that have begun to train in a site folder, by `Site.folder_name`; raises BadInput.

    A run's own file is written before each step, but `log.max_site_bytes` may delete it. Its record is
    written next, and is never deleted. So the one with more steps counts.
    """
    runs: dict[str, RunPrivacy] = {}
    for record in sorted((folder / DISCLOSURES).glob("*-device-*")):
        if has_started(record) and (run := _begin(record / RECORD_SETTINGS)):
            runs[record.name] = run
            # An evaluation with the ID of a private run replaces its settings, but not what it has spent.
            if run.settings.is_on or run.is_evaluation:
                _add_totals_(run, record / RECORD_TOTALS)
    for place in (*earlier_runs(folder), folder):
        site = read_site(place)
        if site and (run := runs.get(site.folder_name) or _begin(place / EXPERIMENT)):
            runs[site.folder_name] = run
            own = read_privacy_spent(place / privacy_file(site.device))
            run.spent = max(run.spent, own, key=lambda one: one.steps)
    return {name: run for name, run in runs.items() if run.spent.steps or not run.is_evaluation}


def privacy_status(folder: Path) -> PrivacyStatus | None:
    """Return what a site folder has spent; None if it has had no private run. Raises BadInput."""
    runs = privacy_of_runs(folder)
    private = {name: run for name, run in runs.items() if run.settings.is_on}
    if not private:
        return None
    site = read_site(folder)
    last = private.get(site.folder_name) if site else None
    spending = [run for run in private.values() if run.spent.steps]
    return PrivacyStatus(
        epsilon=last.spent.epsilon if last else None,
        caveats=last.caveats if last else (),
        num_runs=len(spending),
        total_epsilon=fsum(run.spent.epsilon for run in spending),
        total_delta=fsum(run.settings.delta for run in spending),
        is_total_guaranteed=all(run.is_guaranteed for run in runs.values()),
    )


def has_started(record: Path) -> bool:
    """Return whether a record shows that its run has begun to train; raises BadInput."""
    try:
        return b'"event":"started"' in (record / RECORD_EVENTS).read_bytes()
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as error:
        raise BadInput(f"{record / RECORD_EVENTS}: cannot be read ({error.strerror})") from error


def _begin(settings: Path) -> RunPrivacy | None:
    """Return a run without any step, from a file with its settings; None if that is missing."""

    def parse(content: bytes) -> RunPrivacy:
        table = StoredSettings.parse(content.decode()).with_former_defaults()
        privacy = Privacy.restore(table.get("privacy", {}))
        return RunPrivacy(privacy, PrivacySpent(steps=0, epsilon=0), is_evaluation=table.get("rounds") == 0)

    return read_stored(settings, parse, _REMEDY)


def _add_totals_(run: RunPrivacy, file: Path) -> None:
    def parse(content: bytes) -> None:
        totals = json.loads(content)
        if SPENT in totals:
            run.spent = PrivacySpent.model_validate(totals[SPENT]["last"])
        if CAVEATS in totals:
            run.caveats = tuple(map(str, totals[CAVEATS]["last"]))

    read_stored(file, parse, _REMEDY)
