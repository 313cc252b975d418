"""The example notebook: `python -m docgen.notebook` runs it and saves its outputs."""

import json
import re
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeAlias

FILE = Path(__file__).parents[1] / "examples" / "study.ipynb"
COMMAND = "python -m docgen.notebook"
Json: TypeAlias = dict[str, Any]


def code_digest(book: Json) -> str:
    """Return a hash of the code cells. It is saved with the outputs, so that stale ones are noticed."""
    code = ["".join(cell["source"]) for cell in book["cells"] if cell["cell_type"] == "code"]
    return sha256(json.dumps(code).encode()).hexdigest()


def refresh() -> None:
    """Run the notebook in an empty folder, and save its results and figures."""
    import nbformat  # the site is built without these two
    from nbclient import NotebookClient

    book = nbformat.read(FILE, as_version=4)  # type: ignore[no-untyped-call]
    metadata = {**book.metadata, "hearsay": {"code_sha256": code_digest(book)}}
    with TemporaryDirectory() as folder:
        NotebookClient(book, record_timing=False, resources={"metadata": {"path": folder}}).execute()
    book.metadata = metadata
    for cell in book.cells:
        if cell.cell_type == "code":
            cell.outputs = [output for output in cell.outputs if _is_result(output)]
    nbformat.write(book, FILE)  # type: ignore[no-untyped-call]


def _is_result(output: Json) -> bool:
    """Say whether an output is saved. Progress is not: it has the paths and times of one machine."""
    return output["output_type"] == "execute_result" or "image/png" in output.get("data", ())


def as_markdown() -> str:
    """Return the notebook with its saved outputs as a page of the site."""
    return "\n\n".join(_blocks(json.loads(FILE.read_text(encoding="utf-8")))) + "\n"


def _blocks(book: Json) -> Iterator[str]:
    for cell in book["cells"]:
        source = "".join(cell["source"])
        yield f"```python\n{source}\n```" if cell["cell_type"] == "code" else source
        for output in cell.get("outputs", ()):
            data = {kind: "".join(lines) for kind, lines in output["data"].items()}
            if "image/png" in data:
                yield f"![Output of the cell above](data:image/png;base64,{data['image/png'].strip()})"
            elif table := re.search("<table.*?>(.*)</table>", data.get("text/html", ""), re.DOTALL):
                yield f"<table>{table[1]}</table>"  # the theme styles only tables without a class
            else:
                yield f"> {data['text/markdown']}"


if __name__ == "__main__":
    refresh()
