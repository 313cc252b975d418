"""The file in which a site states its terms."""
# See docs/decisions/sites.md#site-policies

from math import inf
from pathlib import Path
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from protocol.errors import BadInput, PolicyRefusal, nearest
from protocol.experiment.files.toml_text import read_toml
from protocol.experiment.sections.learning import Data
from protocol.experiment.site_policy.requirements import as_text, read_requirements
from protocol.host.storage.files import require_small

MIN_COUNT = 5
"""The fewest rows behind a category, class or mean that leaves a site, unless its policy has another."""
_Name = Annotated[str, Field(pattern=r"^[^\x00]+$")]


class SitePolicy(BaseModel):
    """The rules of a site. Each description says what a valid value looks like."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True, ser_json_inf_nan="strings")

    files: list[_Name] | None = Field(default=None, description='a list of paths, such as ["site-0.csv"]')
    """The files and folders that may be read; None allows those in the working folder."""
    columns: list[_Name] | None = Field(default=None, description='a list of names, such as ["age"]')
    """The columns of a table that may be used; None allows all."""
    needs_dictionary: bool = Field(default=False, description="true or false")
    """Whether a table may be read only by a data dictionary, so that none of its statistics leave."""
    components: dict[str, Annotated[str, Field(pattern=r"^sha256:[0-9a-fA-F]{64}$")]] = Field(
        default={},
        description='quoted file names with the output of sha256sum, as in "net.py" = "sha256:..."',
    )
    """The custom code that may be imported."""
    min_count: int | None = Field(default=None, ge=1, description="a whole number of at least 1")
    """The fewest rows behind a statistic that leaves the site; None means `MIN_COUNT` where it can hold."""
    min_sites: int | None = Field(default=None, ge=3, description="a whole number of at least 3")
    """The fewest sites over which a secure sum may go on when others are lost; None waits for all."""
    messages: Literal["coordinator", "local"] = Field(
        default="coordinator", description='"coordinator" or "local"'
    )
    """Who gets the texts of errors, warnings and notes."""
    adopt: Literal["auto", "manual"] = Field(default="auto", description='"auto" or "manual"')
    """Whether a new model waits for `hearsay approve`."""
    max_epsilon: float = Field(default=inf, gt=0, description="a number above 0")
    """The largest epsilon of one run."""
    max_total_epsilon: float = Field(default=inf, gt=0, description="a number above 0")
    """The largest sum of the epsilons of all runs in the site folder."""
    allow: list[Literal["attack", "fault", "downloads", "log.max_site_bytes"]] = Field(
        default=[], description='a list of "attack", "fault", "downloads" or "log.max_site_bytes"'
    )
    """Features that any policy forbids unless it lists them."""
    require: dict[str, object] = Field(default={}, description="a table of settings")
    """The values that settings must have."""


class RestrictedData(Data):
    """The data settings of a site whose policy lists columns, for the reader of its tables."""

    allowed_columns: tuple[str, ...] = ()
    """The columns of the site policy. This is no setting, so a stored experiment does not have it."""


def read_site_policy(file: Path) -> SitePolicy:
    """Read a site policy, whose paths start in the folder of its file; raises BadInput."""
    require_small(file, "name the TOML file with the rules of the site")
    table = read_toml(file)
    rules = SitePolicy.model_fields
    for name, value in table.items():
        if name not in rules:
            raise BadInput(f"{file}: a site policy has no rule {name!r}; {nearest(name, rules)}")
        if isinstance(value, dict) and (misplaced := value.keys() & rules.keys()):
            raise BadInput(f"{file}: {min(misplaced)} is inside [{name}]; move it to the top of the file")
    try:
        policy = SitePolicy.model_validate(table)
        read_requirements(policy.require)
    except ValidationError as error:
        rule = str(error.errors()[0]["loc"][0])
        value = as_text(table[rule])[:200]
        raise BadInput(f"{file}: {rule} = {value}: expected {rules[rule].description}") from error
    except BadInput as error:
        raise BadInput(f"{file}: {error}") from error
    if policy.files is None:
        return policy
    return policy.model_copy(update={"files": [str(file.absolute().parent / name) for name in policy.files]})


def refusal(rule: str, reason: str, private: str = "") -> PolicyRefusal:
    """Return the error with which a site refuses a run.

    Args:
        rule: The name of the rule.
        reason: The text for the coordinator. It may quote only the experiment and the rule.
        private: An addition that only the site's own output has.
    """
    return _with_private_text(f"refused by the site policy, rule {rule}: {reason}", private)


def default_refusal(reason: str, private: str = "") -> PolicyRefusal:
    """Return a `refusal` by one of the terms that need no policy."""
    return _with_private_text(f"refused by the site: {reason}", private)


def _with_private_text(shared: str, private: str) -> PolicyRefusal:
    return PolicyRefusal(f"{shared}; {private}" if private else shared, shared)
