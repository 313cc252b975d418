"""How good an untuned model is: `python -m benchmarks.quality TABLES [--release CHECKOUT | --dictionary]`.

Each table goes through `hearsay init`, `run` and `predict`, and is compared with untuned scikit-learn models.
TABLES is a folder of files NAME.classes.csv.gz and NAME.numbers.csv.gz. Their column `target` has the labels,
`held_out` is 1 for the rows that are scored, and an optional `site` gives each site its own file.
The score is ROC AUC for two classes, balanced accuracy for more, and R² for numbers.
"""

import argparse
import os
import subprocess
import sys
import warnings
from collections.abc import Hashable, Sequence
from contextlib import suppress
from ctypes import CDLL
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pandas as pd
from sklearn import compose, ensemble, impute, linear_model, metrics, neural_network, pipeline, preprocessing

import hearsay
from benchmarks.support.goals import Goal, judge

SEEDS = (1, 2, 3)
PR_SET_CHILD_SUBREAPER = 36
ROOT = Path(__file__).parents[1]


class Table:
    """The rows of a file. A table without sites is one site."""

    def __init__(self, file: Path) -> None:
        self.name, kind, *_ = file.name.split(".")
        rows = pd.read_csv(file, keep_default_na=False, na_values=[""])
        self.has_sites = "site" in rows
        self.has_classes = kind == "classes"
        self.sites = rows.pop("site").astype("category").cat.codes if self.has_sites else 0 * rows["held_out"]
        if self.has_classes:
            rows["target"] = rows["target"].astype(str)
        is_held_out = rows.pop("held_out") == 1
        self.train = rows[~is_held_out]
        self.test = rows[is_held_out]

    def score(self, predicted: pd.DataFrame) -> float:
        """Return the score of the labels in the column `target`, and of the probabilities beside it."""
        true = self.test["target"]
        predicted = predicted.loc[true.index]
        if not self.has_classes:
            return float(metrics.r2_score(true, predicted["target"]))
        if true.nunique() == 2:
            return float(metrics.roc_auc_score(true == true.max(), predicted[true.max()]))
        return float(metrics.balanced_accuracy_score(true, predicted["target"].astype(str)))

    def rare_ratio(self, predicted: pd.DataFrame) -> float:
        """Return the predicted over the true frequency of the rarest class; NaN unless it is rare."""
        sizes = self.test["target"].value_counts()
        if not self.has_classes or sizes.max() < 3 * sizes.min():
            return np.nan
        return float(predicted[sizes.idxmin()].sum() / sizes.min())


def pooled_scores(table: Table) -> dict[str, float]:
    """Return the scores of scikit-learn's models on the rows of all sites."""
    x = table.train.drop(columns="target")
    y = table.train["target"].to_numpy()
    options = {"random_state": 0, "early_stopping": len(x) > 5000}
    if table.has_classes:
        y, classes = pd.factorize(y, sort=True)
        models = [
            linear_model.LogisticRegression(max_iter=300),
            neural_network.MLPClassifier(**options),
            ensemble.HistGradientBoostingClassifier(random_state=0),
        ]
    else:
        models = [
            compose.TransformedTargetRegressor(model, transformer=preprocessing.StandardScaler())
            for model in (
                linear_model.RidgeCV(np.logspace(-2, 3, 11)),
                neural_network.MLPRegressor(**options),
                ensemble.HistGradientBoostingRegressor(random_state=0),
            )
        ]
    numbers = pipeline.make_pipeline(impute.SimpleImputer(), preprocessing.StandardScaler())
    encoder = compose.ColumnTransformer(
        [("numbers", numbers, compose.make_column_selector(dtype_include="number"))],
        remainder=preprocessing.OneHotEncoder(handle_unknown="ignore", sparse_output=False),
    ).fit(x)
    features = encoder.transform(table.test[x.columns])
    scores = {}
    for name, model in zip(("linear", "mlp", "boosting"), models, strict=True):
        labels = model.fit(encoder.transform(x), y).predict(features)
        predicted = pd.DataFrame(
            {"target": classes[labels] if table.has_classes else labels}, table.test.index
        )
        if table.has_classes:
            predicted[classes] = model.predict_proba(features)
        scores[name] = table.score(predicted)
    return scores


def command(checkout: Path, folder: Path, *words: str) -> float:
    """Run a command of some version; return the CPU seconds of all its processes."""
    before = os.times()
    subprocess.run(
        [Path(sys.executable).with_name("hearsay"), *words],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(checkout.resolve())},
        check=True,
        capture_output=True,
    )
    with suppress(ChildProcessError):
        while True:
            os.wait()
    after = os.times()
    return after.children_user + after.children_system - before.children_user - before.children_system


def init_with_draft(table: Table, checkout: Path, folder: Path, *words: str) -> bool:
    """Draft a dictionary from the largest site's table, or from all rows if another site refuses that one.

    Return whether one table was enough. Neither draft is edited.
    """
    try:
        command(
            checkout,
            folder,
            *words,
            f"--draft-dictionary=site-{table.sites[table.train.index].mode()[0]}.csv",
        )
    except subprocess.CalledProcessError as error:
        if b"does not fit the data dictionary" not in error.stderr:
            raise
        print(table.name, error.stderr.decode().strip())
        (folder / "dictionary.json").unlink()
        table.train.to_csv(folder / "all.csv", index=False)
        command(checkout, folder, *words, "--draft-dictionary=all.csv")
        return False
    return True


def measure(
    table: Table, checkout: Path, seed: int, overrides: Sequence[str] = (), *, has_dictionary: bool = False
) -> dict[str, float]:
    """Train with what `hearsay init` writes, and let each site predict its own held-out rows."""
    with TemporaryDirectory() as name:
        folder = Path(name)
        for site, rows in table.train.groupby(table.sites):
            rows.to_csv(folder / f"site-{site}.csv", index=False)
        file = "site-{device}.csv" if table.has_sites else "site-0.csv"
        task = [] if table.has_classes else ["--set=task.kind=regression"]
        init = ["init", "--data", file, "--label=target", f"--set=seed={seed}", *task]
        drafted = {}
        if has_dictionary:
            drafted["from_one_table"] = float(init_with_draft(table, checkout, folder, *init))
        else:
            command(checkout, folder, *init)
        options = [f"--set={one}" for one in overrides]
        cpu_s = command(checkout, folder, "run", "experiment.toml", "--out=run", "--no-figure", *options)
        run = hearsay.load(folder / "run")
        parts = []
        for site, rows in table.test.drop(columns="target").groupby(table.sites):
            part = run.predict_proba(rows, int(site)) if table.has_classes else pd.DataFrame(index=rows.index)
            parts.append(part.assign(target=run.predict(rows, int(site))))
    predicted = pd.concat(parts)
    return {"score": table.score(predicted), "rare": table.rare_ratio(predicted), "cpu_s": cpu_s, **drafted}


def compare_dictionaries(tables: Sequence[Table], seeds: Sequence[int], overrides: Sequence[str]) -> None:
    """Print the scores without a data dictionary and with a drafted one, and judge the difference."""
    rows = {}
    for table in tables:
        plain, declared = (
            pd.DataFrame([measure(table, ROOT, seed, overrides, has_dictionary=has) for seed in seeds]).mean()
            for has in (False, True)
        )
        rows[table.name] = {
            "score": plain["score"],
            "with_dictionary": declared["score"],
            "loss": plain["score"] - declared["score"],
            "from_one_table": declared["from_one_table"],
        }
        print(table.name, {name: round(float(one), 3) for name, one in rows[table.name].items()}, flush=True)
    results = pd.DataFrame(rows).T
    print(results.round(3).to_string())
    judge([Goal("mean loss by a drafted dictionary", results["loss"].mean(), 0.02)])


def main() -> None:
    """Print the means over the seeds, and judge the goals."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", type=Path, help="folder of the tables")
    rival = parser.add_mutually_exclusive_group()
    rival.add_argument("--release", type=Path, help="checkout of an earlier release to compare with")
    rival.add_argument("--dictionary", action="store_true", help="compare with a drafted data dictionary")
    parser.add_argument("--seeds", type=int, nargs="+", default=SEEDS, help="seeds of the runs")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="setting of each run")
    arguments = parser.parse_args()
    tables = list(map(Table, sorted(arguments.tables.glob("*.csv.gz"))))
    if not tables:
        parser.error(f"{arguments.tables} has no *.csv.gz")
    warnings.simplefilter("ignore")  # of models that have not converged, and of unknown categories
    # The fork server outlives its command, and only as a child of this process does its CPU time count.
    CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    if arguments.dictionary:
        compare_dictionaries(tables, arguments.seeds, arguments.set)
        return
    rows: dict[str, dict[Hashable, float]] = {}
    for table in tables:
        rows[table.name] = {}
        for prefix, checkout in ("", ROOT), ("release_", arguments.release):
            if checkout:
                runs = [measure(table, checkout, seed, arguments.set) for seed in arguments.seeds]
                means = pd.DataFrame(runs).mean()
                rows[table.name] |= means.add_prefix(prefix).to_dict()
        print(table.name, {name: round(value, 3) for name, value in rows[table.name].items()}, flush=True)
    pooled = pd.DataFrame({table.name: pooled_scores(table) for table in tables}).T
    results = pd.DataFrame(rows).T.join(pooled)
    results["gap"] = pooled.max(axis=1) - results["score"]
    print(results.round(3).to_string())
    if arguments.set:  # parts of the recipe may have given way
        judge([Goal("mean gap with these settings", results["gap"].mean(), 0.05)])
        return
    goals = [Goal("mean gap", results["gap"].mean(), 0.035), Goal("largest gap", results["gap"].max(), 0.1)]
    for name, ratio in results["rare"].dropna().items():
        goals.append(Goal(f"{name}: factor by which the rarest class is off", max(ratio, 1 / ratio), 1.25))
    if arguments.release:
        goals += [
            Goal(
                "largest loss against the release", (results["release_score"] - results["score"]).max(), 0.05
            ),
            Goal(
                "CPU time / the release's, median", (results["cpu_s"] / results["release_cpu_s"]).median(), 5
            ),
        ]
    judge(goals)


if __name__ == "__main__":
    main()
