"""A data dictionary: what a consortium has declared about the columns of its tables."""
# See docs/decisions/data.md#data-dictionaries

from typing import Annotated, Literal

from pydantic import FailFast, FiniteFloat

from protocol.data.record import Record
from protocol.data.spelling import match_names
from protocol.experiment.sections.learning import Data
from protocol.experiment.site_policy.policy import RestrictedData

Texts = Annotated[tuple[str, ...], FailFast()]


class Declared(Record):
    """The declaration of one column."""

    name: str
    kind: Literal["numbers", "dates", "categories", "other"]
    """`other`: free text, a key, or a type that gives no features."""
    role: str = ""
    """`label`, `group`, `time` or `text`: the setting of the data in which `hearsay init` names it."""
    limits: tuple[FiniteFloat, FiniteFloat] | None = None
    """The least and the largest value; dates count days since 1970."""
    is_skewed: bool = False
    """Whether most numbers lie near the least, so that a model gets them on a logarithmic scale."""
    categories: Texts = ()
    are_integers: bool = False
    """Whether the categories are whole numbers rather than texts."""
    spellings: Annotated[tuple[tuple[str, str], ...], FailFast()] = ()
    """Further texts, each with the category that it means."""
    shares: Annotated[tuple[FiniteFloat, ...], FailFast()] = ()
    """The approximate frequency of each category, if it is declared."""
    missing: Texts = ()
    """The codes of a missing value."""
    unit: str = ""
    decimal: Literal["", ".", ","] = ""
    date_format: str = ""
    has_clock: bool = False
    is_whole: bool = False
    """Whether numbers are declared as integers."""


class Dictionary(Record):
    """The declarations of all columns that a run may read."""

    fields: Annotated[tuple[Declared, ...], FailFast()]
    is_public: bool = False
    """Whether its authors state that it reveals nothing about private rows."""

    def find(self, name: str) -> Declared | None:
        """Return the declaration of a column, however its name is spelt."""
        places = match_names([name], [field.name for field in self.fields])
        return self.fields[places[name]] if places else None

    def with_role(self, role: str) -> list[str]:
        """Return the names of the columns that have a role."""
        return [field.name for field in self.fields if field.role == role]


class DeclaredData(Data):
    """The data settings of a run with a dictionary, for the reader of its tables."""

    dictionary: Dictionary
    """This is no setting, so a stored experiment does not have it."""


class _RestrictedDeclaredData(DeclaredData, RestrictedData):
    """The same at a site whose policy lists columns."""


def declared_data(data: Data, dictionary: Dictionary | None) -> Data:
    """Return the settings with which tables are read by a dictionary, if there is one."""
    if dictionary is None:
        return data
    kind = _RestrictedDeclaredData if isinstance(data, RestrictedData) else DeclaredData
    return kind.model_construct(**{**dict(data), "dictionary": dictionary})
