"""Base class of models whose attribute docstrings describe their fields."""

import ast
import linecache
import sys
from functools import cache
from inspect import cleandoc
from itertools import pairwise

from pydantic import BaseModel


class Documented(BaseModel, defer_build=True):
    """Has the effect of pydantic's `use_attribute_docstrings` on classes at the top level of a module.

    That option searches the stack and tokenises the source for each class, which would take a fifth of the
    time of `hearsay.join`. This class parses each file once.
    """

    @classmethod
    def __pydantic_init_subclass__(cls, **kwargs: object) -> None:
        """Describe the fields, and only then build the schema, which copies the descriptions."""
        super().__pydantic_init_subclass__(**kwargs)
        docstrings = _attribute_docstrings(cls.__module__)
        for name, field in cls.model_fields.items():
            field.description = field.description or cls._help(name, docstrings.get((cls.__qualname__, name)))
        cls.model_rebuild(raise_errors=False)

    @classmethod
    def _help(cls, name: str, docstring: str | None) -> str | None:
        """Return the description of a field."""
        return docstring


@cache
def _attribute_docstrings(module: str) -> dict[tuple[str, str], str]:
    """Return the docstrings in a module by class and attribute; none if it has no source file."""
    variables = getattr(sys.modules.get(module), "__dict__", {})
    source = "".join(linecache.getlines(variables.get("__file__") or "", variables))
    found = {}
    for owner in ast.parse(source).body:
        if isinstance(owner, ast.ClassDef):
            for statements in pairwise(owner.body):
                match statements:
                    case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                        found[owner.name, name] = cleandoc(text)
    return found
