"""What `hearsay docs` prints fits the terminal, and means what the Markdown means."""

import ast
import json
import re
import shlex
import tomllib
from collections import Counter
from itertools import product

import pytest
import yaml

from hearsay.cli.docs.conditions import cases
from hearsay.cli.docs.formulas import as_text
from hearsay.cli.docs.listings import fit_code
from hearsay.cli.docs.page import FORMULA, render
from hearsay.cli.docs.search import search
from hearsay.cli.docs.settings import explain_settings
from protocol.experiment.base.condition import When, is_wanted
from protocol.experiment.files.fields import all_fields
from protocol.host.bundled import DOCS
from tests.support.cli import invoke

PAGES = {
    file.relative_to(DOCS).with_suffix("").as_posix(): file.read_text(encoding="utf-8")
    for file in sorted(DOCS.rglob("*.md"))
}


def plain(markdown, name="page", width=80):
    return re.sub("\x1b.*?m", "", render(markdown, name, width))


def too_long(text, width):
    return [line for line in text.splitlines() if len(line) > width]


@pytest.mark.parametrize("name", PAGES)
def test_page_fits_and_has_all_words_but_no_latex(name):
    shown = plain(PAGES[name], name)
    assert too_long(shown, 80) == []
    prose = re.sub(r"(?s)┌─.*?└─{70}|`[^`]*`", "", shown)
    assert re.findall(r"\\[a-zA-Z]+|\$\$|[_^]\{", prose) == []
    source = FORMULA.sub(" ", re.sub(r"(?s)<!--.*?-->|<br>|&\w+;|\]\([^)]*\)", " ", PAGES[name]))
    missing = Counter(re.findall("[A-Za-z]+|[0-9]+", source)) - Counter(re.findall("[A-Za-z]+|[0-9]+", shown))
    joined = "".join(shown.split())  # a name that is longer than a line is split
    assert [word for word in missing if joined.count(word) < source.count(word)] == []


def commands(code):
    lines = (shlex.split(line, comments=True) for line in code.replace("\\\n", "").splitlines())
    return list(filter(None, lines))


def typed_commands(code):
    return commands("\n".join(re.findall(r"^\$ .+", code.replace("\\\n", ""), re.MULTILINE)))


def syntax_tree(code):
    with_flat_docstrings = re.sub(r'(?s)""".*?"""', lambda found: " ".join(found[0].split()), code)
    return ast.dump(ast.parse(with_flat_docstrings))


MEANINGS = {
    "sh": commands,
    "console": typed_commands,
    "py": syntax_tree,
    "python": syntax_tree,
    "toml": tomllib.loads,
    "json": json.loads,
    "yaml": yaml.safe_load,
}


@pytest.mark.parametrize("width", [80, 40])
def test_code_keeps_its_meaning(width):
    for language, code in re.findall(r"(?ms)^```(\w+)\n(.+?)^```", "\n".join(PAGES.values())):
        meaning = MEANINGS.get(language, lambda text: "".join(text.split()))
        try:
            expected = meaning(code)
        except (SyntaxError, json.JSONDecodeError):  # a signature or an excerpt
            continue
        assert meaning("\n".join(fit_code(code, language, width))) == expected, code


def test_option_stays_with_its_value_and_comment_moves_up():
    lines = fit_code("hearsay run a.toml --set 'name=a # b'  # one run", "sh", 30)
    assert list(lines) == ["# one run", "hearsay run a.toml \\", "    --set 'name=a # b'"]


@pytest.mark.parametrize(
    ("latex", "text"),
    [
        (r"\frac{a+b}{2c}", "(a + b)/(2 c)"),
        (r"\frac{1}{N} \sum_i x_i", "(1/N) ∑ᵢ xᵢ"),
        (r"\frac{\frac{a}{b}}{c} + a / \frac{b}{c}", "(a/b)/c + a/(b/c)"),
        (r"\frac{1}{(a+b)(c+d)}", "1/((a + b) (c + d))"),
        (r"\left(\frac{a}{b}\right)^2 + {a+b}^2", "(a/b)² + (a + b)²"),
        (r"e^{a+b} c_\text{max} d", "e^(a + b) c_max d"),
        (r"\sqrt{2x} y", "√(2 x) y"),
        (r"\lVert x \rVert^2 \le |a| |b| \tag{7}", "‖x‖² ≤ |a| |b|   (7)"),
        (r"\binom{n}{k}", "(n choose k)"),
    ],
)
def test_formula_keeps_its_grouping(latex, text):
    assert as_text(latex) == text


def test_dollar_signs_of_the_shell_stay():
    assert plain("`cp $A/$B .` or $HOME and $PATH") == "`cp $A/$B .` or $HOME and $PATH"


def test_link_names_its_page():
    assert plain("See [fading](../radio.md#fading).", "rules/radio").startswith("See fading (→ radio).\n")


def test_table_without_room_becomes_a_list():
    table = "| name | value |\n|---|---|\n| training.learning_rate | 0.123456789 |"
    assert plain(table).endswith("\ntraining.learning_rate  0.123456789")
    assert plain(table, width=30) == "name: training.learning_rate\n  value: 0.123456789"


def test_combinations_have_one_line_each():
    rows = re.findall(r"^\w[\w -]+(?: +[✓·]){9}\n(?![a-z])", plain(PAGES["combinations"]), re.MULTILINE)
    assert len(rows) == len(re.findall(r"[✓·] \|\n", PAGES["combinations"])) > 20


def test_search_shows_no_latex(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("# Title\n\nThe step $\\eta^2$ of `$A/$B` is\n\n$$\n\\frac{a}{b}\n$$\n")
    [hit] = search("step", {"page": page}, 1)
    assert hit.excerpt == "The step η² of $A/$B is a/b"


@pytest.mark.parametrize("columns", [200, 50])
@pytest.mark.parametrize("word", ["", "combinations", "kind", "fading"])
def test_command_fits_the_terminal(word, columns, monkeypatch):
    monkeypatch.setenv("COLUMNS", str(columns))
    result = invoke("docs", word)
    assert result.exit_code == 0
    assert too_long(result.stdout, min(columns, 80)) == []


@pytest.mark.parametrize("width", [80, 30])
def test_every_setting_fits(width):
    assert too_long("\n".join(explain_settings([key], width) for key in all_fields()), width) == []


def test_intricate_condition_is_a_list_of_cases():
    assert explain_settings(["data.test_fraction"]).splitlines()[3:6] == [
        "  • `kind` is `digits`, `synthetic` or a custom component.",
        "  • `kind` is `image_folder`, `leaf` or `problems`, and `test_file` is empty.",
        "  • `kind` is `table`, and `test` is empty, and `test_file` is empty.",
    ]


def test_cases_are_equivalent_to_their_conditions():
    for first, second in product(["= 1", "= 1|2", "!= 1", "!= 2|3"], repeat=2):
        conditions = When(f"a {first} or b = 1", f"a {second} or c != 1").conditions()
        found = cases(conditions, "")
        for numbers in product(range(4), range(2), range(2)):
            values = dict(zip("abc", numbers, strict=True))
            expected = all(any(is_wanted(values[key], one[key]) for key in one) for one in conditions)
            assert any(all(is_wanted(values[key], one[key]) for key in one) for one in found) == expected
