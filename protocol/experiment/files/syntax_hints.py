"""Remedies for lines that are not TOML, usually because they follow the syntax of Python or YAML."""

import re
import tomllib

_HINTS = {
    r"(//|;).*": "comments begin with #",
    r"""["']?[\w.-]+["']? *:.*|.*= *\{.*["'\w] *:.*""": "write name = value, not name: value",
    r".*= *(None|null|nil)": "TOML has no empty value; leave the line out for the default",
    r".*[\u201c\u201d\u2018\u2019].*": 'text needs straight quotes: "',
    r'.*= *".*\\.*"': "write a path with / or in single quotes, since \\ begins an escape",
    r".*= *\(.*\)": "a list needs square brackets, as in [64, 64]",
    r".*[;,]": "leave out the last character of the line",
    r".*= *-?[\d.]+(, *[\d.]+)+": "write a number with a decimal point, or a list in square brackets",
    r".*= *-?(\.\d.*|\d+\.)": "a decimal point needs a digit on each side, as in 0.01",
    r".*= *-?\d[\d.]* *[A-Za-z%/]+": "write the number alone, in the unit that ends the setting's name",
}
"""Pattern of a line without its comment -> remedy."""
_MAX_LINE = 500
"""Longer lines are not written by hand, and would make the patterns slow."""


def explain_syntax(text: str, error: Exception) -> str:
    """Return what is wrong with a text that tomllib has refused, with a remedy if the mistake is usual.

    Only a name and a bare word are quoted, since a file that is named by mistake may hold keys or data.
    """
    plain = f"not TOML: {error}"
    at = re.search(r"at line (\d+)", str(error))  # the error has no attribute for it before Python 3.14
    if not at:
        return plain
    *before, line = text.split("\n")[: int(at[1])]
    if len(line) > _MAX_LINE:
        return plain
    code = re.sub(r"""#[^"']*$""", "", line).strip()
    if _is_toml(line) and _is_toml("\n".join(before)):
        if code.startswith("["):
            return f"{plain}; this section exists already, so move these settings there"
        return f"{plain}; this setting has a value already, so remove one of the two lines"
    if hint := next((hint for pattern, hint in _HINTS.items() if re.fullmatch(pattern, code)), ""):
        return f"{plain}; {hint}"
    found = re.fullmatch(r"\s*([\w.]+)\s*=\s*([A-Za-z][\w./:-]*)\s*(#.*)?", line)
    if not found:
        return plain
    key, word, _ = found.groups()
    if word.lower() in ("true", "false", "inf", "nan"):
        return f"line {at[1]}: needs lower case: {key} = {word.lower()}"
    return f'line {at[1]}: text needs quotes: {key} = "{word}"'


def _is_toml(text: str) -> bool:
    try:
        tomllib.loads(text)
    except (ValueError, RecursionError):
        return False
    return True
