"""Small traces, and the public ones, which lie outside the repository."""

import os
from copy import deepcopy
from pathlib import Path

import pytest

from coordinator.network.traces.measured import measured_of
from protocol.experiment.files.overrides import with_overrides
from tests.support.rehearsal import SMALL

HEAD = """\
{"location": "hall", "stop_date": "2020-05-04T10:10:00.0", "node_count": 3, "channels": [11, 26]}
datetime,src,dst,channel,mean_rssi,pdr,tx_count
"""
LINKS = HEAD + "".join(
    f"2020-05-04T10:{at}.0,{src},{dst},{channel},-70.5,{pdr},100\n"
    for at, src, dst, channel, pdr in (
        ("00:00", 1, 2, 11, 1.0),
        ("00:02", 1, 10, 11, 0.5),
        ("00:10", 2, 1, 11, 0.8),
        ("00:10", 2, 10, 11, 0.3),
        ("00:20", 10, 1, 11, 0.6),
        ("01:00", 1, 2, 26, 0.4),
        ("05:00", 1, 2, 11, 0.2),
    )
)
"""Ten minutes. Device 1 hears 2 and 10, and 10 hears 2 without an answer."""
CONTACTS = "1020 7 10\n1040 10 7\n1060 10 300\n1080 10 300\n1200 7 300\n"
POSITIONS = "time,device,x,y\n0,ann,0,0\n0,bob,10,0\n0,cy,0,20\n60,cy,0,20\n180,cy,0,2020\n"
"""In the third minute, cy is far away."""


def traced(folder, kind, text, *, trace=None, overrides=(), **sections):
    """Return a small experiment of three devices over a trace with this text."""
    file = folder / f"{kind}.txt"
    file.write_bytes(text.encode() if isinstance(text, str) else text)
    table = SMALL | {"devices": 3, "trace": {kind: str(file)} | (trace or {})} | sections
    return with_overrides(deepcopy(table), overrides, source="test")


def measure(folder, kind, text, **changes):
    return measured_of(traced(folder, kind, text, **changes))


def public_trace(name):
    """Return a file in $HEARSAY_TRACES or shared/references/traces; skip the test without it."""
    usual = Path(__file__).parents[3] / "shared" / "references" / "traces"
    file = Path(os.environ.get("HEARSAY_TRACES") or usual) / name
    if not file.is_file():
        pytest.skip(f"no {name} here: set HEARSAY_TRACES to its folder, see docs/developers/simulation.md")
    return file


def fcd_xml(rows, steps=()):
    """Return floating-car data as SUMO writes it; rows: time, kind, name, x, y."""
    lines = ['<?xml version="1.0" encoding="UTF-8"?>', "<!-- generated -->", "<fcd-export>"]
    for time in sorted({*steps, *(row[0] for row in rows)}):
        lines += [
            f'<timestep time="{time:.2f}">',
            *(
                f'<{kind} id="{name}" x="{x}" y="{y}" speed="1"/>'
                for t, kind, name, x, y in rows
                if t == time
            ),
            "</timestep>",
        ]
    return "\n".join([*lines, "</fcd-export>\n"])


ROAD = [
    (time, kind, name, time / 60 + k, 5 * k)
    for k, (kind, name, times) in enumerate(
        [("vehicle", "1.0", (0, 60, 120)), ("vehicle", "1.10", (60, 120, 180)), ("person", "1.0", (120, 180))]
    )
    for time in times
]
"""Two vehicles and a person, close together while they are there, and the last two until the end."""
