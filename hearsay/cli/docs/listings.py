"""Breaks the long lines of code blocks so that the code means the same when it is copied."""

import re
from collections.abc import Iterator
from itertools import pairwise

from hearsay.cli.docs.wrapping import wrap

_SHELL = ("sh", "console")
_PYTHON = ("py", "python")
_STRING_OR_COMMENT = re.compile(
    r'""".*?"""' r'|"(?:\\.|[^"\\\n])*"' r"|'[^'\n]*'" r"|(?<!\S)#[^\n]*", re.DOTALL
)
_INDENT = "    "


def fit_code(code: str, language: str, width: int) -> Iterator[str]:
    """Yield the lines of a block. One that cannot be broken safely, such as a long string, stays long."""
    above = ""
    statement: list[str] = []
    is_code = False
    for line, mask in zip(code.splitlines(), _masked(code).splitlines(), strict=True):
        if not above.endswith("\\"):
            yield from statement
            statement = []
            is_code = line.startswith(("$ ", "#")) if language == "console" else language not in ("", "text")
        indent = line[: len(line) - len(line.lstrip())]
        if len(line) <= width:
            statement.append(line)
        elif not is_code or (language in _PYTHON and re.fullmatch(r' *"""[^"]+"""', line)):
            indent = indent[: width // 2]
            statement += wrap(line.strip(), width, indent, indent if is_code else indent + _INDENT)
        else:
            start = mask.find("\0") if "\0" in mask else len(line)
            yield from wrap(line[start + 1 :].strip(), width, f"{indent}# ", f"{indent}# ")
            if line := line[:start].rstrip():
                for part in _broken(line, mask, above, language, width):
                    statement.append(part.lstrip() if len(part) > width and language in _SHELL else part)
        above += f"\n{mask}"
    yield from statement


def _masked(code: str) -> str:
    """Replace the characters of strings by x and those of comments by NUL, to leave only the syntax."""
    return _STRING_OR_COMMENT.sub(lambda one: re.sub(".", "\0" if one[0][0] == "#" else "x", one[0]), code)


def _broken(line: str, mask: str, above: str, language: str, width: int) -> Iterator[str]:
    """Yield the parts of a line without a comment; above is the masked code before it."""
    if language == "toml" and len(line) > width and (inline := re.match(r"([\w.]+) = \{(.+)}", mask)):
        # An inline table must be one line, and dotted keys mean the same.
        commas = [n for n, letter in enumerate(mask) if letter == "," and _depth(mask[:n]) == 1]
        for before, after in pairwise([inline.start(2) - 1, *commas, inline.end(2)]):
            yield from fit_code(f"{inline[1]}.{line[before + 1 : after].strip()}", language, width)
        return
    margin = len(line) - len(line.lstrip())
    breaks = list(_breaks(mask[: len(line)], above, language))
    start = 0
    indent = ""
    while len(indent + line[start:]) > width and (breaks := [one for one in breaks if one[0] > start]):
        parts = [(indent + line[start:end].rstrip() + mark, end, cost) for end, mark, cost in breaks]
        fitting = [part for part in parts if len(part[0]) <= width] or parts[:1]
        well_filled = [part for part in fitting if len(part[0]) > width // 3] or fitting[-1:]
        text, start, _ = min(reversed(well_filled), key=lambda part: part[2])
        yield text
        is_next_item = margin and (language in _SHELL or (text.endswith(",") and not _depth(mask[:start])))
        indent = " " * margin + ("" if is_next_item else _INDENT)
    yield indent + line[start:]


def _depth(mask: str, brackets: str = "()[]{}") -> int:
    return sum(map(mask.count, brackets[::2])) - sum(map(mask.count, brackets[1::2]))


def _breaks(mask: str, above: str, language: str) -> Iterator[tuple[int, str, int]]:
    """Yield where a new line may start, the mark that ends the line before, and how badly that reads."""
    pattern = r"(?<=\S) +(?=[^\s\\])" if language in _SHELL else r"(?<=\S) +(?=[^\s\\])|[,(\[{](?=[^\s)\]}])"
    for found in re.finditer(pattern, mask):
        head = mask[: found.end()].rstrip()
        depth = _depth(above + head)
        is_natural = head.endswith(tuple(",([{")) or mask.startswith(("for ", "if "), found.end())
        cost = depth + (0 if is_natural else 3)
        if language in _SHELL:
            if head != "$":
                yield found.end(), " \\", bool(re.search(r" --?[\w-]+$", head))  # an option keeps its value
        elif language in _PYTHON and depth <= 0:
            yield found.end(), " \\", 9
        elif language == "toml":
            if depth and not _depth(above + head, "{}") and not head.startswith("["):  # only in arrays
                yield found.end(), "", cost
        elif depth > 0 and language != "jsonl":
            yield found.end(), "", cost
