"""What the last release has documented still holds, unless the changelog names it. Never edit the record."""

import json
from pathlib import Path

import griffe
import pytest

from tests.releases.surface import broken, mentions, name_of, signature, surface
from tests.support import ROOT

RELEASE = "0.11"


def unannounced(recorded, today, changelog):
    """Return a line for each broken fact whose name is missing in the changelog of later releases."""
    news, *_ = changelog.split(f"\n## {RELEASE}\n")  # its section stays until the next release begins
    return [line for line in broken(recorded, today) if not mentions(news, name_of(line))]


def test_changelog_names_each_documented_name_that_has_changed():
    recorded = json.loads(Path(__file__).with_name(f"surface-{RELEASE}.json").read_text())
    lines = unannounced(recorded, surface(), (ROOT / "CHANGELOG.md").read_text())
    assert not lines, "\n".join(["restore these, or name them in backticks in CHANGELOG.md:", *lines])


@pytest.mark.parametrize("today", [{"`radio.snr` default": "given"}, {}], ids=["changed", "gone"])
@pytest.mark.parametrize(
    ("news", "is_announced"),
    [
        ("`radio.snr` has changed", True),
        ('[`radio.snr = "given"`](docs/radio.md) is the default', True),
        ("", False),
        ("`seed` and radio.snr and `rounds`", False),
        ("`radio.snr_db`, `radio.snr.kind` and `my.radio.snr`", False),
    ],
)
def test_only_the_whole_name_in_a_later_section_allows_a_change(today, news, is_announced):
    changelog = f"## Unreleased\n{news}\n## {RELEASE}\n`radio.snr` is new\n"
    lines = unannounced({"`radio.snr` default": "computed"}, today, changelog)
    assert len(lines) == (0 if is_announced else 1)


def facts_of(parameters):
    module = griffe.visit("module", Path("module.py"), f"def f({parameters}): ...")
    return dict(signature("f", module["f"]))


@pytest.mark.parametrize(
    ("parameters", "holds"),
    [
        ("file, jobs=1, new=0, *, other=0, out=None", True),
        ("file, jobs=2, *, out=None", False),
        ("path, jobs=1, *, out=None", False),
        ("file, new=0, jobs=1, *, out=None", False),
        ("file, *, jobs=1, out=None", False),
        ("file, jobs=1, *, new, out=None", False),
        ("file, jobs=1", False),
    ],
)
def test_changed_signature(parameters, holds):
    assert (not broken(facts_of("file, jobs=1, *, out=None"), facts_of(parameters))) is holds
