"""Writes formulas as Unicode text in one line, from the same MathML that the site shows."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple
from xml.etree.ElementTree import Element, fromstring

from math_core import LatexToMathML

_CONVERTER = LatexToMathML(allow_unreliable_rendering=True, fancy_error=False)  # the first: for \widetilde
_MINUS = "\N{MINUS SIGN}"
_SMALL = {
    "_": dict(zip(f"0123456789+{_MINUS}ijkmnt", "₀₁₂₃₄₅₆₇₈₉₊₋ᵢⱼₖₘₙₜ", strict=True)),
    "^": dict(zip(f"0123456789+{_MINUS}\N{DOWN TACK}\N{PRIME}", "⁰¹²³⁴⁵⁶⁷⁸⁹⁺⁻ᵀ\N{PRIME}", strict=True)),
}
_SCRIPTS = {"msub": "_", "munder": "_", "msup": "^", "mover": "^", "msubsup": "_^", "munderover": "_^"}
_ACCENTS = {
    "\N{MACRON}": "\N{COMBINING MACRON}",
    "\N{SMALL TILDE}": "\N{COMBINING TILDE}",
    "\N{MODIFIER LETTER CIRCUMFLEX ACCENT}": "\N{COMBINING CIRCUMFLEX ACCENT}",
}
_KINDS = {
    **dict.fromkeys("([{⌈⌊⟨", "open"),
    **dict.fromkeys(")]}⌉⌋⟩!", "close"),
    **dict.fromkeys("|‖", "bar"),
    **dict.fromkeys(",;.", "comma"),
    **dict.fromkeys("∑∏∫", "term"),
    **dict.fromkeys("∇∂", "prefix"),
    "/": "slash",
}
_BEFORE_OPERAND = ("open", "comma", "operator", "gap", "prefix")
_AFTER_OPERAND = ("close", "comma", "operator", "gap")


class _Piece(NamedTuple):
    """A part of a row. Its kind decides about spaces and parentheses.

    A `name` may be a function, so a bracket follows it directly. A `term` needs a space to show its end.
    """

    text: str
    kind: str


def as_mathml(latex: str, *, display: bool = False) -> str:
    """Convert LaTeX; raises math_core.LatexError."""
    if r"\tag" in latex and not latex.startswith(r"\begin{align}"):  # GitHub needs no environment
        latex = rf"\begin{{equation}}{latex}\end{{equation}}"
    return _CONVERTER.convert_with_local_state(latex, displaystyle=display)


def as_text(latex: str) -> str:
    """Return a formula such as `(a + b)/(2 c)`. Three spaces separate formulas that stand side by side."""
    mathml = re.sub("&ApplyFunction;|[\u2061-\u2064\ufe00]", "", as_mathml(latex))  # invisible characters
    return _text(fromstring(mathml))  # noqa: S314 (the manual's own text)


def _text(elements: Iterable[Element]) -> str:
    pieces = _row(elements)
    edge = _Piece("", "open")
    text = ""
    for before, piece, after in zip(
        [edge, *pieces], pieces, [*pieces[1:], _Piece("", "close")], strict=False
    ):
        is_tight = (
            before.kind in ("open", "prefix", "slash")
            or piece.kind in ("close", "comma", "slash")
            or (before.kind == "name" and piece.kind == "open" and piece.text in "([")
        )
        stands_alone = (
            before.kind in _BEFORE_OPERAND
            and after.kind in _AFTER_OPERAND
            and after.text != "\N{DOT OPERATOR}"
        )
        text += "" if is_tight else " "
        text += f"({piece.text})" if piece.kind == "fraction" and not stands_alone else piece.text
    return re.sub(" {3,}", "   ", text).strip()


def _row(elements: Iterable[Element]) -> list[_Piece]:
    """Return the pieces of some elements, with bars paired and signs told apart from operators."""
    pieces: list[_Piece] = []
    open_bars: set[str] = set()
    for element in elements:
        for text, kind in _pieces(element):
            if kind == "bar":
                open_bars ^= {text[0]}
                kind = "open" if text[0] in open_bars else "close"
            elif text in (_MINUS, "±") and (not pieces or pieces[-1].kind in _BEFORE_OPERAND):
                kind = "prefix"
            pieces.append(_Piece(text, kind))
    return pieces


def _pieces(element: Element) -> Iterator[_Piece]:
    text = " ".join((element.text or "").split())
    match element.tag:
        case "mi" | "mn" | "mo" | "mtext":
            if text:
                usual = {"mo": "operator", "mi": "name"}.get(element.tag, "term")
                yield _Piece(text, _KINDS.get(text, usual))
        case "mspace":
            if element.get("width") in ("1em", "2em"):
                yield _Piece(" ", "gap")
        case "mrow" | "mstyle":
            for child in element:
                yield from _pieces(child)
        case "mfrac" if element.get("linethickness") == "0":
            yield _Piece(" choose ".join(_operand([child]) for child in element), "term")
        case "mfrac":
            yield _Piece("/".join(_operand([child]) for child in element), "fraction")
        case "msqrt":
            yield _Piece(f"√{_text(element)}" if len(_text(element)) == 1 else f"√({_text(element)})", "term")
        case "mtable":
            yield _Piece(";   ".join("   ".join(map(_text, row)).strip() for row in element), "term")
        case "mover" if element[1].text in _ACCENTS:
            yield _Piece("".join(letter + _ACCENTS[element[1].text] for letter in _text(element[:1])), "name")
        case tag if tag in _SCRIPTS:
            yield _with_scripts(element)
        case tag:
            raise ValueError(f"a formula with <{tag}> cannot be written as text")


def _with_scripts(element: Element) -> _Piece:
    base = list(_pieces(element[0]))
    text, kind = base[0] if len(base) == 1 and base[0].kind != "fraction" else (_operand(element[:1]), "term")
    for sign, script in zip(_SCRIPTS[element.tag], element[1:], strict=True):
        words = _text([script])
        letters = words.replace(" ", "")
        if set(letters) <= _SMALL[sign].keys() and not re.search("[a-z]{2}", words) and "_(" not in text:
            text += "".join(_SMALL[sign][letter] for letter in letters)
        else:
            text += sign + (words if re.fullmatch(r"[A-Za-z]+|.", words) else f"({words})")
        if sign == "^" and kind == "name":
            kind = "term"
    return _Piece(text, kind)


def _operand(elements: Sequence[Element]) -> str:
    """Return the text of some elements, in parentheses unless it is one symbol or already in brackets."""
    pieces = _row(elements)
    depth = 0
    for piece in pieces[:-1]:
        depth += (piece.kind == "open") - (piece.kind == "close")
        if depth == 0:
            return f"({_text(elements)})"
    return f"({_text(elements)})" if pieces and pieces[0].kind == "fraction" else _text(elements)
