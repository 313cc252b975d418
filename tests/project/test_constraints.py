"""constraints.txt on each supported Python, as far as that shows without a package index."""

from importlib.metadata import distributions

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from tests.support import ROOT

LINES = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
PINS = [Requirement(line) for line in LINES if not line.startswith("#")]
pythons = pytest.mark.parametrize("python", ["3.14.2", "3.15.0"])


def pins_of(python):
    """Return the pins that apply to a version of Python."""
    environment = {"python_full_version": python, "python_version": python.rpartition(".")[0]}
    return [pin for pin in PINS if pin.marker is None or pin.marker.evaluate(environment)]


@pytest.fixture(scope="module")
def installed():
    """Return the metadata of the installed packages by name."""
    found = [distribution.metadata for distribution in distributions()]
    return {canonicalize_name(metadata["Name"]): metadata for metadata in found}


@pythons
def test_each_package_has_one_pin(python):
    assert sorted(pin.name for pin in pins_of(python)) == sorted({pin.name for pin in PINS})


@pythons
def test_installed_versions_admit_the_pythons_that_they_are_pinned_for(python, installed):
    refusing = []
    for pin in pins_of(python):
        metadata = installed.get(canonicalize_name(pin.name))
        if metadata is None or metadata["Version"] not in pin.specifier:
            continue
        if python not in SpecifierSet(metadata.get("Requires-Python", "")):
            refusing.append(pin.name)
    assert refusing == []
