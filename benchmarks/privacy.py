"""What differential privacy costs a consortium: `python -m benchmarks.privacy TABLES`.

TABLES is the folder of `benchmarks.quality`. The tables heart and adult go through `hearsay init`, `run` and
`predict`, with the dictionaries in benchmarks/dictionaries/. A table without sites is dealt out to four. All
models are scored on the held-out rows of all sites. The baselines are logistic regressions without privacy.
"""

import argparse
import subprocess
import sys
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import fmean, pstdev
from tempfile import TemporaryDirectory

import numpy as np
import pandas as pd
from sklearn import compose, impute, linear_model, pipeline, preprocessing

import hearsay
from benchmarks.quality import Table
from benchmarks.support.goals import Goal, judge

DICTIONARIES = Path(__file__).with_name("dictionaries")
NUM_SITES = 4
EPSILON = 3.0
LEAST_SCORES = {"heart": 0.83, "adult": 0.89}
"""The goals for the mean ROC AUC at `EPSILON`."""


def private_scores(table: Table, epsilon: float, seeds: Sequence[int]) -> Iterator[float]:
    """Yield the score of a private run for each seed; raises RuntimeError if its epsilon does not hold."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        for site, rows in table.train.groupby(table.sites):
            rows.to_csv(folder / f"site-{site}.csv", index=False)
        options = [f"--dictionary={DICTIONARIES / table.name}.json", f"--set=privacy.epsilon={epsilon}"]
        init = [
            str(Path(sys.executable).with_name("hearsay")),
            "init",
            "--data=site-{device}.csv",
            "--label=target",
        ]
        subprocess.run([*init, *options], cwd=folder, check=True, capture_output=True)
        for seed in seeds:  # the runs of one process share a fork server, which imports torch only once
            out = folder / f"run-{seed}"
            run = hearsay.run(folder / "experiment.toml", {"seed": seed}, out=out, progress=False)
            summary = run.summary
            if summary.epsilon is None or summary.epsilon > epsilon or summary.epsilon_caveats:
                raise RuntimeError(f"{table.name}: epsilon {summary.epsilon}, {summary.epsilon_caveats}")
            score = table.score(run.predict_proba(table.test.drop(columns="target"), 0))
            print(f"{table.name}, seed {seed}: {score:.4f} at epsilon {summary.epsilon:.4f}", flush=True)
            yield score


def plain_score(table: Table, rows: pd.DataFrame) -> float:
    """Return the score of a logistic regression on some training rows; 0.5 if they have only one class."""
    if rows["target"].nunique() < 2:
        return 0.5
    numbers = pipeline.make_pipeline(impute.SimpleImputer(), preprocessing.StandardScaler())
    encoder = compose.ColumnTransformer(
        [("numbers", numbers, compose.make_column_selector(dtype_include="number"))],
        remainder=preprocessing.OneHotEncoder(handle_unknown="ignore"),
    )
    model = pipeline.make_pipeline(encoder, linear_model.LogisticRegression(max_iter=300))
    model.fit(rows.drop(columns="target"), rows["target"])
    probabilities = model.predict_proba(table.test.drop(columns="target"))
    return table.score(pd.DataFrame(probabilities, table.test.index, model.classes_))


def main() -> None:
    """Print the scores, and judge the goals."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", type=Path, help="folder of the tables")
    parser.add_argument("--epsilon", type=float, default=EPSILON, help="of each site")
    parser.add_argument("--runs", type=int, default=10, help="runs per table")
    parser.add_argument("--only", choices=LEAST_SCORES, help="one of the tables")
    arguments = parser.parse_args()
    names = [arguments.only] if arguments.only else LEAST_SCORES
    files = [arguments.tables / f"{name}.classes.csv.gz" for name in names]
    if lacking := [file.name for file in files if not file.is_file()]:
        parser.error(f"{arguments.tables} has no {lacking[0]}")
    warnings.simplefilter("ignore")  # of unknown categories
    goals = []
    for table in map(Table, files):
        if not table.has_sites:
            table.sites = pd.Series(np.arange(len(table.sites)) % NUM_SITES)
        scores = list(private_scores(table, arguments.epsilon, range(1, arguments.runs + 1)))
        alone = [plain_score(table, rows) for _, rows in table.train.groupby(table.sites)]
        print(
            f"{table.name}: private {fmean(scores):.4f} ± {pstdev(scores):.4f}, least {min(scores):.4f}; "
            f"each site alone {', '.join(f'{one:.3f}' for one in alone)}; "
            f"pooled {plain_score(table, table.train):.3f}",
            flush=True,
        )
        if arguments.epsilon == EPSILON:
            goals.append(
                Goal(f"{table.name}: ROC AUC", fmean(scores), LEAST_SCORES[table.name], at_least=True)
            )
    judge(goals)


if __name__ == "__main__":
    main()
