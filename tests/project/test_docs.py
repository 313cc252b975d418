"""Docs against code: links, keys, examples, and the wire format byte by byte."""

import json
import re
import shlex
import tomllib
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import get_args

import numpy as np
import pytest
import torch
import yaml
from pydantic import BaseModel
from typer.main import get_command

from coordinator.results.log.events import Event
from coordinator.results.summary.summary import Summary
from hearsay.cli.app import app
from hearsay.planning.plan import Plan
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from node.aggregation.allreduce.partial_mean import PartialMean
from node.radio.buckets import cut_frame
from node.radio.phy import FrameFormat
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.stages import stages_of
from protocol.experiment.files.toml_file import load_stages
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.stored.formats.settings import REMOVED_KEYS, RENAMED_KEYS
from protocol.wire.codecs.codec import Layout
from protocol.wire.device_stats import STATS_BYTES, DeviceStats
from protocol.wire.frame import (
    FLAG_BEHIND,
    FLAG_FINAL,
    FLAG_LEAVES,
    FLAG_UNREAD,
    FLAG_VOID,
    VERSION,
    Kind,
    codec_fields,
)
from protocol.wire.messages.base import PROTOCOL_VERSION
from protocol.wire.messages.from_coordinator import FromCoordinator
from protocol.wire.messages.from_device import (
    Averaged,
    Calibration,
    FromDevice,
    LinkReport,
    Report,
    RoundCost,
)
from tests.support import ROOT

PAGES = {
    path.relative_to(ROOT): path.read_text(encoding="utf-8")
    for path in sorted([ROOT / "README.md", ROOT / "CONTRIBUTING.md", *(ROOT / "docs").rglob("*.md")])
}
WIRE, RUN_FOLDER = (PAGES[Path("docs") / name] for name in ("developers/wire.md", "run-folder.md"))
pages = pytest.mark.parametrize("page", PAGES, ids=str)


def names(model, prefix=""):
    """Return the dotted names of all fields of a model, including those of its sections."""
    found = set()
    for name, field in model.model_fields.items():
        found.add(f"{prefix}{name}")
        for kind in (field.annotation, *get_args(field.annotation)):
            if isinstance(kind, type) and issubclass(kind, BaseModel):
                found |= names(kind, f"{prefix}{name}.")
    return found


def section(page, heading):
    """Return the text below a heading, up to the next heading."""
    (text,) = re.findall(rf"^#+ {re.escape(heading)}\n(.+?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL)
    return text


def column(text):
    """Return the names in backticks in the first column of the page's tables."""
    cells = [line.split(" | ")[0] for line in text.split("\n") if line.startswith("| ")]
    return [name for cell in cells for name in re.findall(r"`(.+?)`", cell)]


def anchors(page):
    """Return the anchors of a page's headings."""
    headings = re.findall(r"^#+ (.+)$", re.sub(r"^```.*?^```", "", page, flags=re.M | re.S), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pages
def test_links_resolve(page):
    for target in re.findall(r"\]\((?!https?:)([^)]+)\)", PAGES[page]):
        name, _, anchor = target.partition("#")
        path = (ROOT / page.parent / name).resolve() if name else ROOT / page
        assert path.exists(), target
        if anchor:
            assert anchor in anchors(PAGES[path.relative_to(ROOT)]), target


@pages
def test_named_keys_exist(page):
    """Keys of experiments and fields of `hearsay plan --json`."""
    sections = "|".join({name.partition(".")[0] for name in names(Experiment) if "." in name})
    spans = re.findall(r"`([^`\n]+)`", PAGES[page])
    settings = re.findall(r"(?<=--set )\S+(?==)", PAGES[page])
    known = names(Experiment) | names(Plan) | {"radio.profile"}
    if page.name in ("upgrading.md", "CHANGELOG.md"):
        known |= {*REMOVED_KEYS, *(key for keys in RENAMED_KEYS.values() for key in keys)}
    for span in (*spans, *settings):
        if named := re.fullmatch(rf"((?:{sections})\.[a-z][a-z_.]*)(?: ?=.*)?", span):
            is_file = named[1].endswith((".md", ".json", ".safetensors", ".onnx"))
            assert named[1] in known or is_file, span


@pages
def test_example_experiments_are_valid(page):
    for block in re.findall(r"^```toml\n(.+?)^```", PAGES[page], re.MULTILINE | re.DOTALL):
        table, source = tomllib.loads(block), str(page)
        if "require" in table:
            SitePolicy.model_validate(table)
            continue
        table.pop("variants", None)  # test_guides.py compares them with an example that runs
        for stage in stages_of(table, source) or [""]:
            with_overrides(table, [f"stage={stage}"], source=source)


@pytest.mark.parametrize("page", [page for page in PAGES if "<!-- Generated" not in PAGES[page]], ids=str)
def test_commands_are_valid(page, tmp_path, monkeypatch):
    """`hearsay link` runs, with few packets. Of others options are checked, and settings of experiments.

    test_guides.py and test_tutorial.py run those commands of the guides that need only this host.
    """
    (tmp_path / "runs").mkdir()  # as after a first run
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("matplotlib.figure.Figure.savefig", lambda *_, **__: None)  # rendering takes seconds
    monkeypatch.setattr("typer.rich_utils.rich_format_help", lambda **_: None)
    text = PAGES[page].replace("\\\n", "")
    blocks = "".join(re.findall(r"^```sh\n(.+?)^```", text, re.MULTILINE | re.DOTALL))
    lines = re.findall(r"^(?:\w+=\S+ )*hearsay ([^|\n]+)", blocks, re.MULTILINE)
    lines += re.findall(r"^\$ (?:\w+=\S+ )*hearsay ([^|>&\n]+)", text, re.MULTILINE)
    for line in lines + re.findall(r"`hearsay ([a-z][^`…]+ --[^`…]+)(?<!\.\.)`", text):
        words = shlex.split(line, comments=True)
        harmless = ["--packets", "20"] if words[0] == "link" else ["--help"]
        words = words[: words.index("--")] if "--" in words else words  # a script's command follows
        assert not command()([*words, *harmless], standalone_mode=False), line
        files = [word for word in words if word.endswith(".toml") and (ROOT / word).is_file()]
        files = [file for file in files if not file.startswith("runs/")]  # left by earlier commands
        if not files and line in lines and page.parent.name == "docs":
            continue  # the experiment is the reader's own
        file = files[0] if files else "experiments/quickstart.toml"
        settings = [word for before, word in pairwise(words) if before == "--set"]
        swept = pairwise(words) if words[0] == "sweep" else ()
        axes = [word for before, word in swept if "=" in word and before != "--set"]
        stages = words[0] == "run" and load_stages(ROOT / file, settings)
        assert stages or lay_out_grid(ROOT / file, settings, parse_axes(axes)).points


@cache
def command():
    return get_command(app)


def test_each_command_has_help(capsys):
    for name, group in command().commands.items():
        for words in ([name], *([name, inner] for inner in getattr(group, "commands", ()))):
            assert not command()([*words, "--help"], standalone_mode=False)
            assert "Usage:" in capsys.readouterr().out


def test_citation():
    """CITATION.cff has the keys that its schema requires, and the values of pyproject.toml and README.md."""
    citation = yaml.safe_load((ROOT / "CITATION.cff").read_text(encoding="utf-8"))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    required = {"cff-version", "message", "title", "authors"}
    assert required <= set(citation) <= required | {"type", "abstract", "version", "license"}
    assert citation["cff-version"] == "1.2.0"
    assert citation["type"] == "software"
    assert (citation["version"], citation["license"]) == (project["version"], project["license"])
    (author,) = citation["authors"]
    (bibtex,) = re.findall(r"^```bibtex\n(.+?)^```", PAGES[Path("README.md")], re.MULTILINE | re.DOTALL)
    fields = dict(re.findall(r"^  (\w+) += \{(.+)\},?$", bibtex, re.MULTILINE))
    assert fields["author"] == f"{{{author['name']}}}"
    assert (fields["title"], fields["version"]) == (citation["title"], citation["version"])


def test_wire_kinds_flags_and_versions():
    (kinds,) = re.findall(r"\| uint8 \| kind \| (.+?) \|", WIRE)
    assert [(int(n), words) for n, words in re.findall(r"(\d+) ([a-z ]+)", kinds)] == [
        (Kind.PARAMETERS, "parameters"),
        (Kind.ACK, "acknowledgement"),
        (Kind.SCALE, "scale"),
        (Kind.ROUND_PASSED, "round passed"),
        (Kind.AMPLITUDES, "amplitudes"),
        (Kind.REFRESHED, "refreshed"),
        (Kind.MODEL, "model"),
        (Kind.ANNOUNCEMENT, "announcement"),
        (Kind.STATE, "state"),
        (Kind.SCHEDULE, "schedule"),
        (Kind.NOTICE, "notice"),
    ]
    assert len(Kind) == 11
    checked = codec_fields(Layout("float32", 1, 512, checked=True))[1]
    flags = {
        "checked": checked,
        "final": FLAG_FINAL,
        "leaves": FLAG_LEAVES,
        "void": FLAG_VOID,
        "behind": FLAG_BEHIND,
        "unread": FLAG_UNREAD,
    }
    bits = re.findall(r"^\| (\d) \| (\w+) \|", section(WIRE, "Flags"), re.MULTILINE)
    assert {name: 1 << int(bit) for bit, name in bits} == flags
    assert f"that of frames is {VERSION} " in WIRE
    assert f"that of control messages is {PROTOCOL_VERSION} " in WIRE


def test_side_information_layout():
    """Scalars, counts, padding, values and trailers: written by the code, read as the docs say."""
    text = section(WIRE, "Side information")
    table = re.findall(r"^\| (\d+) \| 4 \| `(\w+)` \|", text, re.MULTILINE)
    scalars = DeviceStats(*np.arange(1.0, 5.0).tolist())
    layout = Layout("float32", 1000, 512, checked=True)
    for adaptive, start in ((True, 16), (False, 0)):
        [bucket] = cut_frame(FrameFormat(0, layout))
        partial = PartialMean(None, None, bucket, 9, torch.empty(0), adaptive=adaptive)
        partial.stats, partial.counts = scalars, np.arange(1, 9)
        frame_format = partial.bucket
        side = np.zeros(frame_format.side_bytes, dtype=np.uint8)
        partial._write_side(side)
        written = side.tobytes()
        if adaptive:
            for number, (offset, name) in enumerate(table):
                value = np.frombuffer(written, "<f4", 1, int(offset))[0]
                assert value == getattr(scalars, name) == number + 1
            assert len(table) == STATS_BYTES // 4
        assert np.frombuffer(written, "<u2", 8, start).tolist() == list(range(1, 9))
        assert frame_format.side_bits == 8 * start + 16 * 8
        parts = "16 + 16" if adaptive else "16"
        assert f"{parts} + 4032 = {frame_format.side_bytes + layout.payload_bytes}" in text.replace("\n", " ")


def test_control_messages_are_documented():
    table = section(WIRE, "Control plane")
    sent = {"device": FromDevice, "coordinator": FromCoordinator}
    rows = [
        (kind, sender)
        for cells in re.findall(r"^\| .+ \| (`.+`) \| (`.+`) \|$", table, re.MULTILINE)
        for sender, cell in zip(sent, cells, strict=True)
        for kind in re.findall(r"`(\w+)`", cell)
    ]
    assert sorted(rows) == sorted(
        (kind.model_fields["kind"].default, sender)
        for sender, union in sent.items()
        for kind in get_args(get_args(union)[0])
    )


def test_summary_keys_are_documented():
    assert set(column(section(RUN_FOLDER, "summary.json"))) == set(Summary.model_fields)


def test_events_are_documented():
    """Every kind has a paragraph and an example line, in which an ellipsis marks omitted fields."""
    page = PAGES[Path("docs/rules/events.md")]
    text = section(page, "Events") + section(page, "Fields of a report")
    kinds = {kind.model_fields["kind"].default: kind for kind in get_args(get_args(Event)[0])}
    assert set(re.findall(r"^\*\*`(\w+)`\*\*", text, re.MULTILINE)) == set(kinds)
    lines = re.findall(r"^```json\n(.+)\n```", text, re.MULTILINE)
    assert {json.loads(re.sub(r",?…", "", line))["kind"] for line in lines} == set(kinds)
    for line in lines:
        event = json.loads(re.sub(r",?…", "", line))
        fields = kinds[event["kind"]].model_fields
        assert set(event) <= set(fields)
        assert {name for name, field in fields.items() if field.is_required()} <= set(event)
    report = Report
    documented = set(column(text)) | {"kind", "run_id", "device", "round"}
    assert set(report.model_fields) <= documented
    assert set(Calibration.model_fields) <= set(re.findall(r"`(\w+)`", text))
    for name in ("links", "cost", "averaged"):
        model = {"links": LinkReport, "cost": RoundCost, "averaged": Averaged}[name]
        assert {f"….{field}" for field in model.model_fields} <= documented, name
