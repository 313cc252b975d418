"""The commands and code of the README and the guides, in the order of each page, as a reader follows them.

tests/support/manual has the reader, and in not_run.py the commands that need more than this host.
"""

import re
import shlex
import tomllib

import pytest

from tests.support import ROOT
from tests.support.manual import prose, shortening
from tests.support.manual.not_run import NOT_RUN
from tests.support.manual.pages import GUIDES, Command, File, Program, commands_of, steps_of, text_of
from tests.support.manual.paper_table import check_table
from tests.support.manual.reader import Reader, is_shown

RELEASE_WALL_S = 3600
PAPER_README = "examples/paper/README.md"
TABLES = {
    "NOT_RUN": NOT_RUN,
    "ONLY_RELEASE": shortening.ONLY_RELEASE,
    "FURTHER_OPTIONS": shortening.FURTHER_OPTIONS,
    "ALL_ROUNDS": shortening.ALL_ROUNDS,
    "OWN_PLACEMENT": shortening.OWN_PLACEMENT,
    "OTHER_NUMBERS": shortening.OTHER_NUMBERS,
    "BEFORE": prose.BEFORE,
    "AFTER": prose.AFTER,
}


def runs_in_ci(page, step):
    if isinstance(step, Command):
        return not step.is_in(NOT_RUN, page) and not step.is_in(shortening.ONLY_RELEASE, page)
    return isinstance(step, Program)


def name_of(page):
    return page.removesuffix(".md").removeprefix("docs/") if page != "docs/README.md" else "index"


IN_CI = [
    page
    for page in GUIDES
    if page != "docs/tutorial.md"  # it has its own test
    and any(runs_in_ci(page, step) for step in steps_of(text_of(page)))
]


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("page", IN_CI, ids=name_of)
def test_guide(page, tmp_path, commands, forked_python):
    with Reader.open(page, tmp_path, commands, forked_python) as reader:
        reader.follow()


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.timeout(RELEASE_WALL_S)
@pytest.mark.parametrize("page", shortening.ONLY_RELEASE, ids=name_of)
def test_guide_with_its_slow_commands(page, tmp_path, commands, forked_python):
    with Reader.open(page, tmp_path, commands, forked_python, wall_s=RELEASE_WALL_S) as reader:
        reader.follow(release=True)


@pytest.mark.parametrize("name", TABLES)
def test_each_entry_names_one_command(name):
    """An entry that fits none is stale, and one that fits several could hide a new command."""
    for page, parts in TABLES[name].items():
        for part in parts:
            lines = {command.line for command in commands_of(page) if command.has(part)}
            assert len(lines) == 1, f"{page}: {part!r} fits {lines or 'no command'}"


def test_replaced_texts_are_on_their_pages():
    for page, replaced in shortening.REPLACED.items():
        assert [old for old in replaced if old not in text_of(page)] == [], page


def test_commands_that_are_not_run_have_a_reason_and_their_tests_exist():
    for page, entries in NOT_RUN.items():
        for part, (reason, *tests) in entries.items():
            assert re.fullmatch(r"[^:]+", reason), f"{page}: {part}"
            for file, name in (test.split("::") for test in tests):
                assert re.search(rf"^def {name}\(", (ROOT / file).read_text(), re.MULTILINE), (
                    f"{file}::{name}"
                )


def test_guide_to_studies_begins_with_the_commands_of_its_example():
    init, *others = commands_of("docs/studies.md")
    assert init.line == "hearsay init --example paper"
    assert others[:5] == commands_of(PAPER_README)


def test_guide_to_studies_shows_variants_of_its_example():
    [block] = re.findall(r"^```toml\n(.+?)^```", text_of("docs/studies.md"), re.MULTILINE | re.DOTALL)
    variants = tomllib.loads(text_of("examples/paper/experiment.toml"))["variants"]
    assert tomllib.loads(block)["variants"] == {name: variants[name] for name in ("Ours", "Exact diffusion")}


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.timeout(RELEASE_WALL_S)
def test_example_paper_at_full_size(tmp_path, commands):
    """The table agrees with the exported rounds, and with what the README concludes."""
    for line in ["hearsay init --example paper", *(command.line for command in commands_of(PAPER_README))]:
        process = commands.start(*shlex.split(line)[1:], cwd=tmp_path)
        output = "".join(process.communicate(timeout=RELEASE_WALL_S))
        assert process.returncode == 0, f"{line}\n{output}"
    assert (tmp_path / "snr.pdf").read_bytes().startswith(b"%PDF")
    cells = check_table(tmp_path)
    assert len(cells) == 15
    for baseline in ("Exact diffusion", "Gradient tracking"):
        assert all(cells["Ours", snr][0] > cells[baseline, snr][0] for snr in (6, 9))


def test_steps_of_a_page():
    blocks = [
        ("python", "a = 1"),
        ("toml", "# a.toml\nb = 2"),
        ("toml", "fragment = true"),
        ("python", "a += 1"),
        ("console", "$ first \\\n    --option\n...\nshown\n$ second"),
        ("text", "$ output"),
        ("sh", "third"),
    ]
    assert steps_of("".join(f"```{language}\n{text}\n```\n\n" for language, text in blocks)) == [
        File("a.toml", "# a.toml\nb = 2\n"),
        Program("a = 1\na += 1\n"),
        Command("console", "first --option", ("...", "shown")),
        Command("console", "second"),
        Command("sh", "third"),
    ]


def test_output_is_compared_with_the_page():
    assert is_shown(("...", "3 rows"), "first\n3 rows\n")
    assert not is_shown(("3 rows",), "first\n3 rows\n")
    assert not is_shown(("3 rows",), "14 rows\n")
    assert is_shown(("3 rows",), "14 rows\n", other_numbers=True)
    assert not is_shown(("3 rows",), "14 columns\n", other_numbers=True)
