"""A table as LaTeX in ASCII, which needs no package but `booktabs`."""

import re
import unicodedata
from collections.abc import Sequence

from hearsay.sweeps.analysis.table_layout import MARK, Layout

COLUMN_CHARACTERS = 68
"""About as many characters of a table fit into a column of an IEEE paper."""
_GREEK = (
    "alpha beta gamma delta varepsilon zeta eta theta iota kappa lambda mu nu xi pi rho sigma tau upsilon "
    "varphi chi psi omega Gamma Delta Theta Lambda Xi Pi Sigma Upsilon Phi Psi Omega"
)
_MATH = dict(zip("αβγδεζηθικλμνξπρστυφχψωΓΔΘΛΞΠΣΥΦΨΩ", _GREEK.split(), strict=True)) | dict(
    zip(
        "±×·≤≥≠≈∞→µϵϕℓ†",
        "pm times cdot leq geq neq approx infty to mu epsilon phi ell dagger".split(),
        strict=True,
    )
)
_SYMBOLS = {
    **{one: f"\\{one}" for one in "&%$#_{}"},
    **{one: f"{{{one}}}" for one in "[]*`"},  # they would continue the command or the character before them
    **{one: f"${one}$" for one in "<>|"},
    **{one: f"$\\{name}$" for one, name in _MATH.items()},
    **{
        one: f"\\{name}{{}}"
        for one, name in zip("ßøØæÆłŁ", ("ss", "o", "O", "ae", "AE", "l", "L"), strict=True)
    },
    "\\": r"\textbackslash{}",
    "~": r"\textasciitilde{}",
    "^": r"\textasciicircum{}",
    '"': r"\texttt{\char34}",
    "–": "--",
    "—": "---",
    "−": "$-$",
    "’": "'",
    "°": r"$^\circ$",
    "²": "$^2$",
}
_ACCENTS = dict(zip("\u0300\u0301\u0302\u0303\u0304\u0308\u030a\u030c\u0327", "`'^~=\"rvc", strict=True))
_NUMBER = re.compile(r"(\(?-?[\d.]+(?: ± [\d.]+)?\)?)(?:e(-?\d+))?")


def as_latex(table: Layout) -> str:
    """Return a floating table with its caption and notes; a wide one spans both columns of a page."""
    num_columns = len(table.head)
    width = sum(max(map(len, column)) + 3 for column in zip(table.head, *table.rows, strict=True))
    environment = "table*" if width > COLUMN_CHARACTERS else "table"
    head = [_row([escape(text) for text in table.head])]
    if table.span:
        first = num_columns - table.num_spanned + 1
        span = rf"\multicolumn{{{table.num_spanned}}}{{c}}{{{escape(table.span)}}}"
        head = [_row([*[""] * (first - 1), span]), rf"\cmidrule(lr){{{first}-{num_columns}}}", *head]
    body = [_row([escape(name), *map(_number, numbers)]) for name, *numbers in table.rows]
    lines = [
        r"% Needs \usepackage{booktabs}.",
        rf"\begin{{{environment}}}[t]",
        rf"\caption{{{escape(table.caption)}}}",
        r"\centering\footnotesize",
        rf"\begin{{tabular}}{{@{{}}l{'c' * (num_columns - 1)}@{{}}}}",
        r"\toprule",
        *head,
        r"\midrule",
        *body,
        r"\bottomrule",
        r"\end{tabular}",
        r"\par\smallskip",
        rf"\parbox{{\linewidth}}{{\scriptsize\raggedright {escape(table.notes)}}}",
        rf"\end{{{environment}}}",
    ]
    return "\n".join(lines) + "\n"


def escape(text: str) -> str:
    """Return LaTeX that prints a text; a character that its standard fonts lack appears as a code point."""
    parts = re.split("(?<=-)(?=-)", unicodedata.normalize("NFC", re.sub(r"\s+", " ", text)))
    return "{}".join("".join(map(_character, part)) for part in parts)  # "--" would become a dash


def _character(one: str) -> str:
    letter, *accents = unicodedata.normalize("NFD", one)
    if one in _SYMBOLS:
        return _SYMBOLS[one]
    if one.isascii() and one.isprintable():
        return one
    if letter.isascii() and len(accents) == 1 and accents[0] in _ACCENTS:
        return f"\\{_ACCENTS[accents[0]]}{{{letter}}}"
    return f"{{[}}U+{ord(one):04X}{{]}}"


def _number(text: str) -> str:
    """Return a cell with its leading number in math mode, and its mark as a superscript."""
    number = ""
    if found := _NUMBER.match(text):
        power = rf" \times 10^{{{found[2]}}}" if found[2] else ""
        number = "$" + found[1].replace("±", r"\pm") + power + "$"
        text = text[found.end() :]
    return number + r"$^\dagger$".join(map(escape, text.split(MARK)))


def _row(cells: Sequence[str]) -> str:
    return " & ".join(cells) + r" \\"
