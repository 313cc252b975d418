"""How the commands of the manual are made quick, and which of them are still too slow for CI."""

ONLY_RELEASE = {
    "docs/bench.md": [
        "--quick -- python",
        "network.toml --method",
        "--link",
        "method=dpsgd,diloco devices",
        "--out runs/before",
        "--out runs/after",
        "compare",
    ],
    "docs/budgets.md": ["init split", "sweep split"],
    "docs/encoders.md": ["all-MiniLM", "dinov2"],
    "docs/language.md": ["init r1", "run r1/", "generate runs/r1"],
    "docs/migrating.md": ["distilgpt2"],
    "docs/papers.md": ["reproduce p2"],
    "docs/radio.md": ["two-bits two-bits", "sweep two-bits"],
    "docs/run-folder.md": ["jq -c"],  # CI does not install jq
    "docs/scripts.md": ["resume runs/NAME", "--out runs/job", "torchrun", "report runs/RUN_ID"],
    "docs/slow-links.md": ["hearsay invite", "hearsay run", "hearsay join", "hearsay export"],
    "docs/troubleshooting.md": ["hearsay doctor"],
    "docs/papers/adaptive-dfl.md": ["--out runs/p1", "--only budgets"],
    "docs/papers/deepseek-v3.md": ["reproduce v3"],
    "docs/papers/digital-analog-dfl.md": ["--out runs/p2", "--only complexity"],
}
"""`make test-release` follows these pages again, with these commands."""

REPLACED = {
    "README.md": {"4:16:3": "10,16", "seed=1:5": "seed=1"},
    "docs/bench.md": {"100k,resnet20": "10k,cnn", "devices=4,8": "devices=3", "int8,rotated": "int8"},
    "docs/budgets.md": {"seed=1:3": "seed=1"},
    "docs/radio.md": {"seed=1:3": "seed=1:2"},
    "docs/studies.md": {
        "6:18:3": "12,18",
        "seed=1:10": "seed=1:2",
        "0.05,0.1,0.2,0.4": "0.1,0.2",
        "seed=1:64": "seed=1:4",
    },
    "docs/tutorial.md": {
        "rounds = 20": "rounds = 2",
        "devices = 8": "devices = 3",
        "seed=1:3": "seed=1",
        "=0:0.8:0.2": "=0,0.2",
    },
}
"""Changes to the text of a page."""

OPTIONS = {
    "run": ["--set=rounds=2"],
    "sweep": ["--set=rounds=2"],
    "link": ["--packets=20"],
    "bench latency": ["--rounds=3"],
    "reproduce": ["--quick"],
}
"""Options for every use of a command."""
ONE_REPEAT = ["--repeats=1"]
SMALL_MODEL = ["--params=10k"]
FEW_DEVICES = "--set=devices=3"
FURTHER_OPTIONS = {
    "README.md": {"bench latency": [*ONE_REPEAT, *SMALL_MODEL], "hearsay launch": ["--set=devices=2"]},
    "docs/bench.md": {
        "runs/quick": [*ONE_REPEAT, *SMALL_MODEL],
        "experiment.toml --quick\n": ONE_REPEAT,
        "--quick -- python": ONE_REPEAT,
        "network.toml --method": ONE_REPEAT,
        "--link": ONE_REPEAT,
        "--out runs/before": SMALL_MODEL,
        "--out runs/after": SMALL_MODEL,
        "method=dpsgd,diloco devices": ONE_REPEAT,
    },
    "docs/budgets.md": {
        "run budget.toml": ["--set=budget.joules=0.3"],  # even two rounds spend all of it
    },
    "docs/language.md": {
        "--out runs/text": ["--set=data.max_test_samples=8", "--set=training.local_steps=2"],
    },
    "docs/scripts.md": {"--compare isolated": ["--set=devices=2"]},
    "docs/studies.md": {
        "--out runs/snr": [FEW_DEVICES],
        "render slurm": [*OPTIONS["sweep"], FEW_DEVICES],  # its folder has that sweep already
    },
    "docs/tutorial.md": {
        "--compare isolated": ["--set=training.local_steps=1"],
        "hearsay sweep": ["--set=training.local_steps=1"],
        "tx_power_dbm=-10": ["--set=training.local_steps=1"],
        "method=two_bits": ["--set=training.local_steps=1"],
    },
}
"""Options for single commands."""
ALL_ROUNDS = {
    "docs/fleet.md": ["--out runs/first"],  # the page shows the model's predictions
    "docs/language.md": ["run r1/"],  # distillation refuses a teacher that has learned nothing
    "docs/site-policy.md": ["--set rounds=0"],
}
"""Runs that keep their rounds."""
OTHER_NUMBERS = {
    "docs/consortium.md": ["hearsay status"],
}
"""Commands whose output has other numbers here than on the page."""

ONE_WORKER = "--set=resources.devices_per_process=64"
"""Starting a device in its own process costs more than its two rounds, and the results are the same."""
OWN_PROCESSES = [
    "README.md",
    *(f"docs/{name}.md" for name in ("README", "clusters", "components", "consortium", "failures", "fleet")),
    *(f"docs/{name}.md" for name in ("gpus", "install", "networks", "scripts", "site-policy", "slow-links")),
    *(f"docs/{name}.md" for name in ("speed", "tables", "tutorial")),
]
"""The pages whose subject depends on processes; their runs have as many as a reader's."""
OWN_PLACEMENT = {
    "docs/budgets.md": ["sweep split"],  # its transport needs no processes
    "docs/studies.md": ["--out runs/snr"],
}
"""Commands on other pages that do without ONE_WORKER."""

SHORT_PAPER = """\
from dataclasses import replace
from hearsay.papers.paper import Paper
def shortened(comparison):
    arms = tuple(replace(arm, settings={**arm.settings, "rounds": 10}) for arm in comparison.arms)
    return replace(comparison, arms=arms, seeds=comparison.seeds[:1])
def comparisons(paper, usual=Paper.comparisons, **options):
    return tuple(map(shortened, usual(paper, **options)))
Paper.comparisons = comparisons
"""


def shortened(page, text):
    for old, new in REPLACED.get(page, {}).items():
        text = text.replace(old, new)
    return text


def options_of(page, command, words):
    """Return the options that shorten a `hearsay` command, given its words after `hearsay`."""
    name = " ".join(words[:2]) if words[0] == "bench" else words[0]
    script_decides = "--" in words and name in ("run", "sweep")
    options = [] if script_decides or command.is_in(ALL_ROUNDS, page) else [*OPTIONS.get(name, [])]
    if name in ("run", "launch", "resume"):
        options.append("--no-figure")  # each takes seconds
    if name in ("run", "sweep") and page not in OWN_PROCESSES and not command.is_in(OWN_PLACEMENT, page):
        options.append(ONE_WORKER)
    return options + [option for further in command.entries(FURTHER_OPTIONS, page) for option in further]


def patch_of(words):
    """Return the code that shortens a `hearsay` command where it has no option for that."""
    if words[0] == "sweep":
        return "from unittest.mock import patch; patch('hearsay.sweeps.analysis.figure.draw').start()"
    return SHORT_PAPER if words[0] == "reproduce" and "--quick" not in words else ""
