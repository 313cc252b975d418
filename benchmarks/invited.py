"""What the terms of invited sites cost: `python -m benchmarks.invited TABLES --release CHECKOUT`.

Each table of `benchmarks.quality` is trained by invited sites without a policy, on loopback. The rows of a
table without sites are dealt to three. Each site predicts its own held-out rows with the model in its folder.
"""

import argparse
import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pandas as pd

import hearsay
from benchmarks.quality import ROOT, SEEDS, Table, command
from benchmarks.support.goals import Goal, judge

NUM_SITES = 3


def run_at_sites(checkout: Path, folder: Path, num_sites: int) -> None:
    """Run the experiment in a folder with a coordinator and invited sites; raises if one fails."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    command(checkout, folder, "invite", "experiment.toml", f"--address={address}")
    commands = [["run", "experiment.toml", "--out=run", "--no-figure"]]
    for site in range(num_sites):
        commands.append(
            ["join", f"experiment.invitations/device-{site}.invitation", f"--folder=model-{site}"]
        )
    program = Path(sys.executable).with_name("hearsay")
    environment = os.environ | {"PYTHONPATH": str(checkout.resolve())}
    log = folder / "output.log"
    with ExitStack() as stack:
        output = stack.enter_context(log.open("w"))
        processes = []
        for words in commands:
            process = subprocess.Popen(
                [program, *words], cwd=folder, env=environment, stdout=output, stderr=output
            )
            stack.callback(process.terminate)
            processes.append(process)
        if any(process.wait() for process in processes):
            raise RuntimeError(log.read_text())


def score_at_sites(table: Table, checkout: Path, seed: int) -> float:
    """Return the score of what `hearsay init` writes."""
    sites = table.sites if table.has_sites else table.sites.index.to_series() % NUM_SITES
    with TemporaryDirectory() as name:
        folder = Path(name)
        for site, rows in table.train.groupby(sites):
            rows.to_csv(folder / f"site-{site}.csv", index=False)
        task = [] if table.has_classes else ["--set=task.kind=regression"]
        init = ["init", "--data=site-{device}.csv", "--label=target", f"--set=seed={seed}", *task]
        command(checkout, folder, *init)
        run_at_sites(checkout, folder, sites.nunique())
        parts = []
        for site, rows in table.test.drop(columns="target").groupby(sites):
            model = hearsay.load(folder / f"model-{site}")
            part = model.predict_proba(rows) if table.has_classes else pd.DataFrame(index=rows.index)
            parts.append(part.assign(target=model.predict(rows)))
    return table.score(pd.concat(parts))


def main() -> None:
    """Print the scores of both versions, and judge their difference by its spread over the seeds."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", type=Path, help="folder of the tables")
    parser.add_argument("--release", type=Path, required=True, help="checkout to compare with")
    parser.add_argument("--seeds", type=int, nargs="+", default=SEEDS, help="seeds of the runs")
    arguments = parser.parse_args()
    goals = []
    for table in map(Table, sorted(arguments.tables.glob("*.csv.gz"))):
        before, after = (
            pd.Series([score_at_sites(table, checkout, seed) for seed in arguments.seeds])
            for checkout in (arguments.release, ROOT)
        )
        print(table.name, "release:", before.round(4).tolist(), "now:", after.round(4).tolist(), flush=True)
        spread = before.max() - before.min()
        goals.append(Goal(f"{table.name}: loss of score", before.mean() - after.mean(), spread))
    judge(goals)


if __name__ == "__main__":
    main()
