"""The help texts of all commands, from which docs/commands.md is generated."""

import re
import shlex

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from hearsay.cli.app import app
from hearsay.manual.search import search
from hearsay.manual.settings import explain_settings
from protocol.experiment.files.descriptions import description, summary
from protocol.experiment.files.fields import all_fields
from protocol.experiment.files.suggestions import PRESETS
from protocol.experiment.files.toml_file import schema
from tests.support import ROOT
from tests.support.cli import invoke


def leaves(group, words=("hearsay",)):
    """Yield the words that call each command, and the command."""
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from leaves(command, (*words, name))
        else:
            yield [*words, name], command


def test_each_command_has_an_example_that_parses():
    for words, command in leaves(get_command(app)):
        example = shlex.split(command.help.partition("\n\nExample: ")[2])
        assert example[: len(words)] == words
        command.make_context(words[-1], example[len(words) :])
        assert all(one.help for one in command.params if not one.hidden), words


def test_each_command_is_in_a_group():
    assert all(isinstance(one.rich_help_panel, str) for one in get_command(app).commands.values())


@pytest.mark.parametrize("words", ["", "run", "render", "bench latency"])
def test_flags_show_no_value(words):
    shown = CliRunner().invoke(app, [*words.split(), "--help"]).output
    assert "--help" in shown
    assert "bool" not in shown.lower()


@pytest.mark.parametrize(
    "name",
    ["rules/fleet", "rules/fleet.md", "docs/rules/fleet.md", "../rules/fleet.md#a"],
)
def test_docs_prints_a_page_by_its_name_or_link(name):
    assert invoke("docs", name, "--markdown").stdout == (ROOT / "docs/rules/fleet.md").read_text("utf-8")


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("tutorail", "did you mean 'tutorial'?"),
        ("lerning_rate", "did you mean 'learning_rate'?"),
        ("../CHANGELOG", "no such page of the manual"),
        ('"*(', "`hearsay docs` lists the pages"),
    ],
)
def test_docs_refuses_other_names(name, hint):
    result = invoke("docs", name)
    assert (result.exit_code, result.stdout) == (2, "")
    assert result.stderr.startswith(f"hearsay: {name}: ")
    assert hint in result.stderr


@pytest.mark.parametrize("name", ["training.learning_rate", "learning_rate", "learning rate", "lr"])
def test_docs_explains_a_setting(name):
    shown = invoke("docs", *name.split()).stdout
    assert shown.startswith("training.learning_rate\n  Learning rate")
    assert "Default: 0.1." in shown
    assert len(shown.splitlines()) < 20


def test_docs_lists_the_settings_of_a_section_or_a_shared_name():
    assert re.search(r"^  graph\.radius_m +Maximum distance", invoke("docs", "graph").stdout, re.MULTILINE)
    assert re.search(r"^  codec\.kind +Number format", invoke("docs", "kind").stdout, re.MULTILINE)


def test_every_setting_has_help_and_a_summary():
    for key in (*all_fields(), *PRESETS):
        assert key in explain_settings([key])
        assert summary(key), key
        assert not description(key).startswith("`"), f"{key}: say what it is before its choices"


@pytest.mark.parametrize(
    ("words", "page"),
    [
        ("gpu", "gpus"),
        ("differential privacy", "privacy"),
        ("quantization", "compression"),
        ("NAT", "networks"),
    ],
)
def test_docs_searches_the_manual(words, page):
    pages = re.findall(r"^  hearsay docs (\S+) ", invoke("docs", words).stdout, re.MULTILINE)
    assert page in pages[:2]
    assert len(pages) <= 5


def test_search_reads_only_the_beginning_of_a_pasted_text(tmp_path):
    words = [f"word{number}" for number in range(20)]
    page = tmp_path / "page.md"
    page.write_text(f"# Title\n\n{' '.join(words)}\n")
    assert len(search(" ".join([*words, "absent"]), {"page": page}, 5)) == 1
    assert search(" ".join(["absent", *words]), {"page": page}, 5) == []


def test_pages_that_the_source_names_exist():
    folders = ("protocol", "node", "coordinator", "hearsay", "experiments", "examples")
    files = (
        file for folder in folders for file in (ROOT / folder).rglob("*") if file.suffix in (".py", ".toml")
    )
    text = " ".join(" ".join(file.read_text(encoding="utf-8").split()) for file in files)
    named = {*re.findall(r"`hearsay docs ([a-z/-]+)`", text), *re.findall(r"\bdocs/([\w/-]+)\.md", text)}
    assert "fleet" in named
    assert [name for name in named if not (ROOT / f"docs/{name}.md").is_file()] == []


def test_help_names_no_path_that_an_installation_lacks():
    commands = [command for _, command in leaves(get_command(app))]
    texts = [schema(), *(one.help or "" for command in commands for one in (command, *command.params))]
    assert re.findall(r"docs/\S+", " ".join(texts)) == []
