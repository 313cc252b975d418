"""Full-text search of the manual, with the stemming and the BM25 ranking of SQLite's FTS5."""

import re
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from hearsay.manual.wrapping import wrap
from protocol.errors import HearsayError
from protocol.host.bundled import DOCS

_TABLE = "CREATE VIRTUAL TABLE manual USING fts5(page, title, heading, body, tokenize = 'porter unicode61')"
_QUERY = """
    SELECT page, title || heading, snippet(manual, 3, '', '', '...', 24), bm25(manual, 2, 10, 4, 1) AS score
    FROM manual WHERE manual MATCH ? ORDER BY score
"""
_REFERENCE = ("api", "combinations", "commands", "settings", "rules/", "developers/")
"""Pages that mention nearly every word. A guide that matches equally well comes first."""
_REFERENCE_WEIGHT = 0.7
_FILLER_WORDS = {"a", "an", "can", "do", "does", "how", "i", "is", "my", "the", "to", "use", "what", "why"}
_MAX_WORDS = 20
"""SQLite takes minutes for a pasted text."""


class Hit(NamedTuple):
    """The section of a page that matches best."""

    page: str
    heading: str
    excerpt: str

    def lines(self, width: int) -> list[str]:
        """Return the command that prints the page, followed by the excerpt."""
        command = wrap(f"hearsay docs {self.page}    ({self.heading})", width, "  ", "    ")
        return command + wrap(self.excerpt, width, " " * 6)


def search(query: str, pages: Mapping[str, Path], limit: int) -> list[Hit]:
    """Return the best pages with a section that has all words of the query, in any inflection."""
    words = re.findall(r"[^\W_][\w.-]*", query.lower())
    words = [word for word in words if word not in _FILLER_WORDS] or words
    words = list(dict.fromkeys(words))[:_MAX_WORDS]
    if not words:
        return []
    # The manual has British spelling, and the names of PyTorch.
    each_word = " AND ".join(f'("{word}" OR "{_british(word)}")' for word in words)
    expression = f'"{" ".join(words)}" OR ({each_word})'  # the whole phrase adds to the score
    try:
        with closing(sqlite3.connect(":memory:")) as index:
            index.execute(_TABLE)
            for page, file in pages.items():
                index.executemany("INSERT INTO manual VALUES (?, ?, ?, ?)", _sections(page, file))
            rows = index.execute(_QUERY, [expression]).fetchall()
    except sqlite3.OperationalError as error:
        raise HearsayError(f"this Python's SQLite cannot search ({error}); use grep -ri in {DOCS}") from error
    # Scores are negative, and the best is the lowest.
    rows.sort(key=lambda row: row[3] * (_REFERENCE_WEIGHT if row[0].startswith(_REFERENCE) else 1))
    best: dict[str, Hit] = {}
    for page, heading, excerpt, _ in rows:
        best.setdefault(page, Hit(page, heading, excerpt))
    return list(best.values())[:limit]


def _british(word: str) -> str:
    return re.sub("iz(?=e|ation|ing)", "is", word).replace("neighbor", "neighbour")


def _sections(page: str, file: Path) -> Iterator[tuple[str, str, str, str]]:
    """Yield the row of each section. The introduction has the title of the page, the others a heading."""
    sections: list[tuple[str, list[str]]] = []
    is_code = False
    for line in file.read_text(encoding="utf-8").splitlines():
        if line.startswith("```"):
            is_code = not is_code
        elif not is_code and re.match("#+ ", line):
            sections.append((_plain(line.lstrip("#")), []))
        elif sections:
            sections[-1][1].append(f"`{line.replace('`', '')}`" if is_code else line)
    for number, (heading, lines) in enumerate(sections):
        body = _plain(" ".join(lines))
        yield (page, heading, "", body) if number == 0 else (page, "", heading, body)


def _plain(markdown: str) -> str:
    markdown = re.sub(r"\\([*\[\]|])", r"\1", markdown)
    without_links = re.sub(r"!?\[([^\]]*)\]\([^)]*\)", r"\1", markdown)
    return " ".join(re.sub(r"<!--.*?-->|<br>|\*\*|`|(\|[:-]+)+", "", without_links).split())
