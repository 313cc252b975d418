"""The page as one file, with its scripts, the chart library and the documents of the runs."""

import gzip
import json
import re
from base64 import b64encode
from contextlib import closing
from hashlib import sha256
from math import inf
from pathlib import Path

from hearsay.dashboard.assets import STATIC, chart_library
from hearsay.dashboard.catalogue import Catalogue
from hearsay.dashboard.documents import MAX_FRAME_NUMBERS, encode, frames_document, run_document
from hearsay.dashboard.follower import Follower
from hearsay.dashboard.sweep_follower import SweepFollower
from protocol.errors import BadInput
from protocol.host.storage.files import atomic_file

MIN_FRAME_NUMBERS = 4000
"""The share of each run in a file with very many."""
_FOLDERS = re.compile(r"""(?:(?<=[\s"'`(=\[])|(?<=\\n))/(?:(?:[\w-]+ +)*[^/\s"\\]+/)+""")
"""The folders of an absolute path in JSON. Errors and warnings contain some, and the file is passed on."""
_FOLDERS_IN_QUOTES = re.compile(r"""(?<=['`])/[^'`"\\]*/|(?<=\\")/[^"\\]*/""")
"""The same between quotes, as in Python's errors, where a name may have any punctuation."""
_ENCODED_FOLDERS = re.compile(r'(?<==)%2F[^,/"]*%2F')
"""The same in the id of a run whose sweep varies a file."""
_STYLE = '<link rel="stylesheet" href="static/page.css">'
_SCRIPT = '<script type="module" src="static/main.js"></script>'


def write_html(folder: Path, file: Path) -> None:
    """Write the page of a run, a sweep or a folder of runs. Raises BadInput."""
    if file.suffix.lower() not in (".html", ".htm"):  # also keeps it from replacing a file of a run
        raise BadInput(f"--html {file}: the name must end in .html; name a file such as run.html")
    page = _page(embedded(folder).decode())
    try:
        with atomic_file(file) as draft:
            draft.write_text(page, encoding="utf-8")
    except OSError as error:
        raise BadInput(
            f"--html {file}: {error.strerror}; name a file in a folder that you can write"
        ) from None


def embedded(folder: Path) -> bytes:
    """Return the documents of all runs and sweeps in a folder; raises BadInput if there is no run."""
    catalogue = Catalogue(folder)
    catalogue.require_runs(folder)
    max_numbers = max(MAX_FRAME_NUMBERS // len(catalogue.folders), MIN_FRAME_NUMBERS)
    runs, frames, sweeps = {}, {}, {}
    for id_, place in catalogue.folders.items():
        with closing(Follower(place, catalogue.root)) as follower:
            while follower.advance(inf):
                pass
            runs[id_], frames[id_] = run_document(id_, follower), frames_document(follower, max_numbers)
    for id_, place in catalogue.sweeps.items():
        with closing(SweepFollower(place, catalogue.root)) as sweep:
            sweep.advance(inf)
            sweeps[id_] = sweep.document(id_)
    documents = encode({"index": catalogue.index(), "runs": runs, "frames": frames, "sweeps": sweeps})
    return _without_folders(documents.decode()).encode()


def _without_folders(documents: str) -> str:
    """Return JSON without the folders of absolute paths. Those in ids are numbered, so ids stay distinct."""
    numbers: dict[str, int] = {}
    text = _ENCODED_FOLDERS.sub(lambda one: f"…{numbers.setdefault(one[0], len(numbers) + 1)}…", documents)
    return _FOLDERS.sub("…/", _FOLDERS_IN_QUOTES.sub("…/", text))


def _page(documents: str) -> str:
    """Return index.html with everything in it; documents: JSON without the sign `<`."""
    # Browsers load no module from a disk. An import map gives each one an address that holds its text.
    modules = {f"hearsay/{file.name}": _address(file) for file in sorted(STATIC.glob("*.js"))}
    imports = json.dumps({"imports": modules})
    policy = (
        f"default-src 'none'; script-src data: blob: 'sha256-{_base64(sha256(imports.encode()).digest())}'; "
        "style-src 'unsafe-inline'; img-src data:; base-uri 'none'; form-action 'none'"
    )
    parts = {
        _STYLE: (
            f'<meta http-equiv="Content-Security-Policy" content="{policy}">',
            f"<style>{_text(STATIC / 'page.css')}</style>",
        ),
        _SCRIPT: (
            f'<script type="importmap">{imports}</script>',
            f'<script type="module" src="{modules["hearsay/main.js"]}"></script>',
            f'<script type="text/plain" id="chart-library">{_base64(_packed_library())}</script>',
            f'<script type="application/json" id="documents">{documents}</script>',
        ),
    }
    lines = _text(STATIC / "index.html").split("\n")
    return "\n".join(part for line in lines for part in parts.get(line, (line,)))


def _address(module: Path) -> str:
    source = re.sub(r'^(import [^;]* from ")\./', r"\1hearsay/", _text(module), flags=re.MULTILINE)
    return f"data:text/javascript;base64,{_base64(source.encode())}"


def _packed_library() -> bytes:
    file = chart_library()
    return file.read_bytes() if file.suffix == ".gz" else gzip.compress(file.read_bytes(), 6, mtime=0)


def _text(file: Path) -> str:
    return file.read_text(encoding="utf-8")


def _base64(data: bytes) -> str:
    return b64encode(data).decode()
