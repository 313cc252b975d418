"""The generated reference: settings, combinations, commands and the Python API."""

import re
import subprocess
import sys
from typing import get_args

import pytest
from typer.main import get_command

import hearsay
from docgen import api, reference
from hearsay.cli.app import app
from protocol.experiment.base.section import Section
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.descriptions import choices
from tests.support import ROOT

API_NAMES = " ".join(api.SECTIONS.values()).split()


def page(name):
    return (ROOT / "docs" / name).read_text(encoding="utf-8")


def test_generated_pages_are_current():
    pages = reference.pages()
    stale = [path.name for path, page in pages.items() if path.read_text(encoding="utf-8") != page]
    assert not stale, f"run `{reference.COMMAND}`, and commit the pages"


def test_api_page_has_every_public_name():
    public = {*hearsay.__all__, *hearsay._MODULES, "testing"}
    assert set(re.findall(r"^### hearsay\.(\w+)$", page("api.md"), re.MULTILINE)) == public


def test_public_names_are_documented_with_their_arguments():
    for found in map(api.find, API_NAMES):
        for one in (found, *api.members(found)):
            assert one.docstring, f"{one.path} has no docstring"
            sections = [section for section in one.docstring.parsed if section.kind.value == "parameters"]
            documented = [parameter.name.lstrip("*") for section in sections for parameter in section.value]
            if one.is_function or api.parameters(one):
                assert documented == [parameter.name for parameter in api.parameters(one)], one.path


def declared_conditions(model, prefix=""):
    """Yield each setting with the settings that each of its conditions names."""
    for name, field in model.model_fields.items():
        kinds = (field.annotation, *get_args(field.annotation))
        inner = [one for one in kinds if isinstance(one, type) and issubclass(one, Section)]
        if inner and "low" not in inner[0].model_fields:  # a range per device is a value
            yield from declared_conditions(inner[0], f"{prefix}{name}.")
        elif name != "options":
            conditions = when.conditions() if (when := model.when(name)) else ()
            yield prefix + name, [sorted(one) for one in conditions]


def test_each_setting_stands_below_exactly_its_conditions():
    """The page states a shared condition once, and nests the settings below it."""
    shown, in_cases, above = {}, {}, []
    for line in filter(None, page("settings.md").partition("## Top level")[2].splitlines()):
        marker = re.match(" *- |", line)[0]
        above, text = above[: (len(marker) + 2) // 4], line.removeprefix(marker)
        if text.startswith("These settings apply only if "):
            above.append(text)
        elif name := re.match(r"\*\*`([\w.]+)", text):
            own = text.partition(" It applies only if ")[2].partition(" The value ")[0]
            separate = re.split(r", (?:and )?(?=`[\w.]+` is )", own)
            shown[name[1]] = list(filter(None, map(compared, (*above, *separate))))
        elif marker:  # one of the cases of the last setting
            in_cases.setdefault(list(shown)[-1], set()).update(compared(text))
    for name, declared in declared_conditions(Experiment):
        for condition in shown[name]:
            assert condition in declared, name
            declared.remove(condition)
        assert in_cases.get(name, set()) == {key for condition in declared for key in condition}, name


def compared(text):
    return sorted(re.findall(r"`([\w.]+)` is ", text))


def test_settings_begin_with_the_25_usual_ones():
    usual = re.findall(r"^\| \[`([\w.]+)`.*\| (.+) \|$", page("settings.md").split("\n## ")[1], re.MULTILINE)
    assert len(usual) == 25
    for key, purpose in usual:
        assert set(re.findall(r"`(\w+)`", purpose)) <= set(choices(key)), key


def test_each_option_stands_in_the_section_of_its_command():
    sections = dict(re.findall(r"^## (.+)\n((?:(?!## ).*\n)*)", page("commands.md"), re.MULTILINE))
    for name, group in get_command(app).commands.items():
        for inner, command in getattr(group, "commands", {"": group}).items():
            lines = re.findall(r"^\*\*.+?\*\*", sections[f"hearsay {name} {inner}".strip()], re.M)
            flags = {flag for one in command.params if not one.hidden for flag in one.opts if flag[0] == "-"}
            assert flags <= set(re.findall(r"`(--[a-z-]+)", " ".join(lines))), (name, inner)


@pytest.mark.long
@pytest.mark.processes
def test_generator_needs_no_torch():
    """`make docs` does not install it, and `python -m node` loads it only after parsing its options."""
    code = "import sys; sys.modules['torch'] = None; from docgen import reference; reference.pages()"
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True)
