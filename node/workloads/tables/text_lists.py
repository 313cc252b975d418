"""Lists of numbers in text cells, as pandas writes them to CSV files and workbooks: `[1, 2]` or `[1. 2.]`."""

import json
import re

import pyarrow as pa

from node.workloads.tables.notation import MISSING
from protocol.host.progress import report_progress


def parse_lists(column: pa.ChunkedArray) -> pa.Array | None:
    """Return the lists in a column of texts; None unless each filled cell is a list of numbers."""
    rows: list[object] = []
    try:
        for cell in column:
            report_progress()
            text = (cell.as_py() or "").strip()
            if not text or text in MISSING:
                rows.append(None)
            elif text.startswith("[") and '"' not in text:
                text = re.sub(r"\.(?!\d)", ".0", text.replace("nan", "null").replace("None", "null"))
                rows.append(json.loads(re.sub(r"(?<=[\w\]])\s+(?=[-\w\[])", ",", text), parse_int=float))
            else:
                return None
        return pa.array(rows) if any(rows) else None
    except ValueError, RecursionError, pa.ArrowException:
        return None
