"""The page: claims with their verdicts first, then each comparison with figure, table and settings."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import islice
from pathlib import Path
from shlex import quote

import hearsay
from hearsay.papers.comparison import EXPERIMENTS, Comparison, Table
from hearsay.papers.curves import page_style
from hearsay.papers.page.to_html import to_html
from hearsay.papers.paper import Paper
from hearsay.papers.reproduce import Reproduced, Section
from hearsay.papers.verdicts import ERROR
from hearsay.settings import overrides
from protocol.wording import count

HTML, MARKDOWN = "index.html", "page.md"
QUICK = (
    "This quick page has small data, short training, few seeds and no pilot that tunes the arms. It shows "
    "the method; its verdicts may differ from those of the full page."
)
MAX_NAMED = 20
"""Most runs listed by name, for failed and for invalid ones each."""


@dataclass(frozen=True)
class Call:
    """The call that made the page."""

    command: str
    quick: bool
    jobs: int
    interrupted: bool
    machine: tuple[str, ...]
    """Hardware and software versions."""
    is_part: bool = False
    """Whether `--only` chose the comparisons. The page then has other file names than the whole one."""


@page_style()
def write_page(paper: Paper, reproduced: Reproduced, call: Call, folder: Path) -> Path:
    """Write figures, `page.md` and `index.html`, and return the path of the latter; raises RunError."""
    prefix = "only-" if call.is_part else ""
    try:
        for section in reproduced.sections:
            if section.shown is not None:
                figure = partial(section.shown.figure.savefig, format="png")
                _replace(_picture(folder, section.comparison), figure)
        title = f"Reproduction{' (quick)' if call.quick else ''}: {paper.title}"
        markdown = "\n\n".join([f"# {title}", *_blocks(paper, reproduced, call, folder)]) + "\n"
        for name, text in ((MARKDOWN, markdown), (HTML, to_html(markdown, title, folder))):
            _replace(folder / f"{prefix}{name}", partial(Path.write_text, data=text, encoding="utf-8"))
    except OSError as error:
        raise hearsay.RunError(f"{folder}: the page cannot be written ({error.strerror})") from error
    return folder / f"{prefix}{HTML}"


def _replace(file: Path, write: Callable[[Path], object]) -> None:
    """Write a file so that a reader never sees half of it."""
    draft = file.with_name(f".{file.name}")
    write(draft)
    draft.replace(file)


def claims_table(reproduced: Reproduced) -> Table:
    """Return a table of all claims with their verdicts."""
    return Table(
        head=("comparison", "claim", "verdict", "measurement"),
        rows=[
            (section.comparison.name, verdict.claim, verdict.outcome, verdict.finding)
            for section in reproduced.sections
            if section.shown is not None
            for verdict in section.shown.verdicts
        ],
    )


def _blocks(paper: Paper, reproduced: Reproduced, call: Call, folder: Path) -> Iterator[str]:
    """Yield the headings, paragraphs, lists and tables of a page, in Markdown."""
    yield f"{paper.source}. Made {datetime.now():%Y-%m-%d %H:%M} by `{call.command}`."
    yield QUICK if call.quick else paper.scale
    yield from _state(reproduced, call, folder)
    yield "## Claims"
    yield _table(claims_table(reproduced))
    yield (
        f"An interval is the {100 * (1 - ERROR):g} % confidence interval over seeds, by Student's t. A claim "
        "that is tested in several cases shares its 5 % of error among them. A claim is **supported** if "
        "its interval lies completely on the claimed side of the limit, **contradicted** if it lies "
        "completely on the other side, and **inconclusive** if the limit lies within. Each of these is a "
        "result. A seed gives the same positions, data and minibatches in every arm, so differences and "
        "ratios are computed for each seed."
    )
    yield "## From the paper, and from this project"
    yield "Content of the paper:"
    yield _bullets(paper.facts)
    yield paper.derived
    for section in reproduced.sections:
        yield from _section(section, folder)
    yield "## Machine"
    yield _bullets(
        (
            *call.machine,
            "Simulated energy and time, losses and accuracies depend only on settings and seeds; only "
            "wall-clock time depends on the machine.",
        )
    )


def _state(reproduced: Reproduced, call: Call, folder: Path) -> Iterator[str]:
    """Yield how many runs of the page are finished, and which ones are missing."""
    text = f"{reproduced.num_finished} of {count(reproduced.num_runs, 'run')} finished"
    text += f", {reproduced.num_before} of them by an earlier call" if reproduced.num_before else ""
    text += f"; this call took {reproduced.wall_s:.0f} s of wall-clock time, with {call.jobs} runs at a time."
    yield text
    if call.interrupted:
        yield (
            "**Interrupted: this page has the runs finished by then.** To resume, repeat the command with "
            f"`--out {quote(str(folder))}`."
        )
    if reproduced.failures:
        yield f"**{count(len(reproduced.failures), 'run')} failed**, and missing in all means below:"
        yield _named(reproduced.failures)
    if reproduced.invalid:
        yield f"**{count(len(reproduced.invalid), 'run')} not valid**, but included in the means below:"
        yield _named(reproduced.invalid)


def _named(failures: Mapping[str, str]) -> str:
    named = [f"{name}: {reason}" for name, reason in islice(failures.items(), MAX_NAMED)]
    # An error message may contain anything, and must stay text.
    named = [re.sub(r"[\\*`\[<&]|_(?=_)|(?<=_)_", r"\\\g<0>", " ".join(line.split())) for line in named]
    more = len(failures) - MAX_NAMED
    return _bullets([*named, *([f"and {more} more"] if more > 0 else [])])


def _section(section: Section, folder: Path) -> Iterator[str]:
    comparison, shown = section.comparison, section.shown
    yield f"## {comparison.title}"
    yield comparison.text
    if shown is None:
        yield "**No run of this comparison was finished.**"
    else:
        yield f"![{shown.caption}]({_picture(folder, comparison).name})\n\n*{shown.caption}*"
        if shown.verdicts:
            rows = [(verdict.claim, verdict.outcome, verdict.finding) for verdict in shown.verdicts]
            yield _table(Table(head=("claim", "verdict", "measurement"), rows=rows))
        yield from shown.notes
        yield _table(shown.table)
    if comparison.pilot is not None and section.pilot is not None:
        seeds = comparison.pilot.seeds
        yield f"The pilot chose these settings, with seed{'s' * (len(seeds) > 1)} {_in_short(seeds)}:"
        yield _table(section.pilot)
    yield (
        f"Settings: `{comparison.file.relative_to(EXPERIMENTS.parents[2]).as_posix()}` in Hearsay's source, "
        f"{count(len(comparison.arms), 'arm')}, seeds {_in_short(comparison.seeds)}; {section.num_finished} "
        f"of {len(comparison.arms) * len(comparison.seeds)} runs, {section.runs_wall_s:.0f} s of "
        "wall-clock time, summed over runs."
    )
    settings = [
        f"{arm.name}: {' '.join(f'--set {one}' for one in overrides(arm.settings))}"
        + "".join(f" --set {key}=<run of {earlier}>" for key, earlier in arm.earlier.items())
        for arm in comparison.arms
    ]
    yield _listing("Settings of each arm", "\n".join(settings))
    if section.experiment:
        yield _listing("Complete experiment of the first run", section.experiment)


def _bullets(items: Iterable[str]) -> str:
    return "\n".join(f"- {item}" for item in items)


def _table(table: Table) -> str:
    lines = [table.head, ("---",) * len(table.head), *table.rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |" for line in lines)


def _listing(title: str, text: str) -> str:
    return f"{title}:\n\n```\n{text.rstrip()}\n```"


def _in_short(seeds: Sequence[int]) -> str:
    """Write seeds in order, a consecutive range by its ends."""
    first, last = seeds[0], seeds[-1]
    if len(seeds) > 2 and tuple(seeds) == tuple(range(first, last + 1)):
        return f"{first} to {last}"
    return ", ".join(map(str, seeds))


def _picture(folder: Path, comparison: Comparison) -> Path:
    return folder / f"{comparison.name}.png"
