"""The protections that the runs of a site folder have had, and that later runs must therefore have too."""

# See docs/decisions/sites.md#site-policies
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Self

from pydantic import BaseModel

from protocol.data.stored import read_schema
from protocol.errors import BadInput
from protocol.experiment.sections.privacy import Privacy
from protocol.host.storage.files import atomic_file, read_stored
from protocol.stored.site import DISCLOSURES, RECORD_SETTINGS
from protocol.stored.site_history import read_settings
from protocol.stored.site_models import earlier_runs
from protocol.stored.site_privacy import has_started, privacy_of_runs

TERMS = "terms.json"
_FLAGS = {
    "dictionary": "a data dictionary",
    "secure_sums": "aggregation.secure = true",
    "local_files": 'runtime.site_files = "local"',
    "local_scores": 'privacy.test_scores = "local"',
}
_ROUNDING = 1e-9


class Protections(BaseModel, frozen=True, extra="forbid", ser_json_inf_nan="strings"):
    """How a run protects the data of a site. The defaults are those of a run without any protection."""

    epsilon: float = inf
    delta: float = 1.0
    dictionary: bool = False
    secure_sums: bool = False
    local_files: bool = False
    local_scores: bool = False

    @classmethod
    def of_privacy(cls, privacy: Privacy, spent_epsilon: float) -> Self:
        """Return the protections of private training. The spent epsilon counts unless the run sets one."""
        local_scores = privacy.is_on and privacy.test_scores == "local"
        if not (privacy.is_on and privacy.secret):
            return cls(local_scores=local_scores)
        epsilon = privacy.budget if privacy.epsilon else spent_epsilon
        return cls(epsilon=epsilon, delta=privacy.delta, local_scores=local_scores)

    def lost_in(self, other: "Protections") -> list[str]:
        """Describe the protections that another run lacks."""
        lost = []
        if other.epsilon > self.epsilon + _ROUNDING or other.delta > self.delta:
            lost.append(f"secret noise with epsilon {self.epsilon:.4g} at delta {self.delta:g}")
        return lost + [text for name, text in _FLAGS.items() if getattr(self, name) > getattr(other, name)]

    def raised_to(self, other: "Protections") -> "Protections":
        """Return the stronger value of each protection."""
        return self._combined(other, limit=min, flag=max)

    def lowered_to(self, other: "Protections") -> "Protections":
        """Return the weaker value of each protection."""
        return self._combined(other, limit=max, flag=min)

    def _combined(
        self, other: "Protections", *, limit: Callable[..., object], flag: Callable[..., object]
    ) -> "Protections":
        values = {
            name: (flag if name in _FLAGS else limit)(value, getattr(other, name)) for name, value in self
        }
        return self.model_copy(update=values)


class SiteTerms(BaseModel, frozen=True, extra="forbid"):
    """The content of `terms.json`. Unlike a record, it does not depend on the IDs of runs."""

    required: Protections
    refused: Protections | None = None
    """Those of the last run that was refused, which `hearsay approve --terms` accepts."""

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Return the terms of a site folder; raises BadInput."""
        remedy = "delete it, and the site finds its terms in the records of its runs"
        return read_stored(folder / TERMS, cls.model_validate_json, remedy) or cls(required=_recorded(folder))

    def write(self, folder: Path) -> None:
        """Store the terms in a site folder; raises BadInput."""
        try:
            with atomic_file(folder / TERMS, flushed=True) as draft:
                draft.write_text(self.model_dump_json(indent=2) + "\n", encoding="utf-8")
        except OSError as error:
            raise BadInput(f"{folder / TERMS}: cannot be written ({error.strerror})") from error


def remember_protections(folder: Path, protections: Protections) -> None:
    """Require some protections of all later runs in a site folder; raises BadInput."""
    terms = SiteTerms.read(folder)
    required = terms.required.raised_to(protections)
    is_stored = required == terms.required and (folder / TERMS).exists()
    if required != Protections() and not is_stored:
        SiteTerms(required=required, refused=terms.refused).write(folder)


def _recorded(folder: Path) -> Protections:
    """Return the strongest protections in the records of a folder, as up to release 0.10 only they exist."""
    found = Protections()
    for run in privacy_of_runs(folder).values():
        if run.spent.steps:
            found = found.raised_to(Protections.of_privacy(run.settings, run.spent.epsilon))
    for record in filter(has_started, (folder / DISCLOSURES).glob("*-device-*")):
        settings = read_settings(record / RECORD_SETTINGS)
        if settings and settings.table.get("rounds") != 0:
            of_run = Protections(
                secure_sums=settings.table.get("aggregation", {}).get("secure", False),
                local_files=settings.table.get("runtime", {}).get("site_files") == "local",
            )
            found = found.raised_to(of_run)
    schemas = map(read_schema, (folder, *earlier_runs(folder)))
    return found.raised_to(Protections(dictionary=any(one and one.dictionary for one in schemas)))
