"""The examples `p1` and `p2`, as a reader of their READMEs follows them."""

import re
import shlex

import pytest

from tests.support.manual.pages import BLOCK, Command, File, steps_of, text_of
from tests.support.manual.study_tables import DIFFERENCE, check_table

pytestmark = pytest.mark.processes

WALL_S = 3600
SHORTER = {
    "p1": {
        "7.5,15,30": "7.5",
        "seed=1:12": "seed=1:2",
        "[3, 5, 8, 15, 25]": "[3]",
        "[1, 3, 7, 15, 30]": "[15]",
        "10,20,30": "4,6",
        "seed=1:10": "seed=1:2",
    },
    "p2": {
        "0,10,20": "10",
        "seed=1:5": "seed=1:2",
        "0.15,0.4,1": "1",
        '["models", "differences"]': '["models"]',
        "0,0.3,0.5,0.7": "0.7",
        "devices = 10": "devices = 4",
    },
}
"""Changes to the README and the experiment files."""


def follow(name, folder, commands, changes):
    """Take the steps of a README; return the exact cells of each table, and all that was printed."""

    def run(words):
        process = commands.start(*words[1:], cwd=folder)
        output = "".join(process.communicate(timeout=WALL_S))
        assert process.returncode == 0, f"{words}\n{output}"
        return output

    run(["hearsay", "init", "--example", name])
    for old, new in changes.items():
        files = [file for file in folder.iterdir() if old in file.read_text()]
        assert files, old
        for file in files:
            file.write_text(file.read_text().replace(old, new))
    printed, tables, unchecked = "", {}, []
    for block in BLOCK.finditer((folder / "README.md").read_text()):
        if block[1] == "toml":  # a further variant
            with (folder / "experiment.toml").open("a") as file:
                file.write(f"\n{block[2]}")
        for step in steps_of(block[0]):
            if isinstance(step, File):
                (folder / step.name).write_text(step.text)
            elif isinstance(step, Command):
                words = shlex.split(step.line)
                printed += run(words)
                if words[1] == "plot":
                    assert (folder / words[-1]).read_bytes().startswith(b"%PDF")
                if words[1] == "table":
                    unchecked.append(words)
        tables |= {words[-1]: check_table(folder, words) for words in unchecked}
        unchecked.clear()
    return tables, printed


def assert_warnings_are_explained(name, printed):
    """Each warning has words that the README's list of warnings quotes."""
    section = text_of(f"examples/{name}/README.md").partition("## Warnings")[2]
    quoted = re.findall(r"^- `(.+?)`", section, re.MULTILINE)
    for line in re.findall(r"warning: .*", printed):
        assert any(words in line for words in quoted), line


def assert_equal_time_and_energy(tables):
    for name, tolerance in (("time.tex", 0.005), ("joules.tex", 0.03)):
        means = [mean for mean, _ in tables[name].values()]
        assert max(means) / min(means) < 1 + tolerance, name


@pytest.mark.long
def test_p1(tmp_path, commands):
    tables, printed = follow("p1", tmp_path, commands, SHORTER["p1"])
    assert_warnings_are_explained("p1", printed)
    assert "--set aggregation.kind" not in printed
    assert (DIFFERENCE + "Rising", 7.5) in tables["rising.tex"]
    assert (DIFFERENCE + "Ours", 7.5) in tables["ours.tex"]
    assert tables["energy.tex"][DIFFERENCE + "Ring", 6][0] < 0


@pytest.mark.long
def test_p2(tmp_path, commands):
    tables, printed = follow("p2", tmp_path, commands, SHORTER["p2"])
    assert_warnings_are_explained("p2", printed)
    assert_equal_time_and_energy(tables)


@pytest.mark.release
@pytest.mark.timeout(WALL_S)
def test_p1_at_full_size(tmp_path, commands):
    """The tables agree with the exported devices, and with what the README concludes."""
    tables, printed = follow("p1", tmp_path, commands, {})
    assert_warnings_are_explained("p1", printed)
    gain, half_width = tables["budgets.tex"][DIFFERENCE + "Adaptive", 7.5]
    assert gain > half_width
    energy = {row: mean for (row, devices), (mean, _) in tables["energy.tex"].items() if devices == 30}
    assert energy["Ring"] < energy["Multicast tree"] < energy["Broadcast"] < energy["Spanning tree"]


@pytest.mark.release
@pytest.mark.timeout(WALL_S)
def test_p2_at_full_size(tmp_path, commands):
    """The tables agree with the exported devices, and with what the README concludes."""
    tables, printed = follow("p2", tmp_path, commands, {})
    assert_warnings_are_explained("p2", printed)
    assert_equal_time_and_energy(tables)
    for graph in ("Ring", "Complete graph"):
        assert tables["loss.tex"][graph, 0.7][0] < tables["loss.tex"][graph, 0][0] - 0.1
