"""Tables whose rows are not independent: visits of patients, logs, and windows of a recording."""

import numpy as np
import pandas as pd


def visits(num_patients=40, num_visits=5, *, name="patient_id", seed=0):
    """Return shuffled visits whose label is a random property of the patient."""
    rng = np.random.default_rng(seed)
    patients = pd.DataFrame(rng.normal(size=(num_patients, 4)).round(2), columns=list("abcd"))
    patients[name] = 1000 * seed + 100 + np.arange(num_patients)
    patients["y"] = rng.permutation(np.resize(["ill", "well"], num_patients))
    rows = patients.loc[patients.index.repeat(num_visits)].sample(frac=1, random_state=seed)
    return rows.assign(pulse=rng.normal(size=len(rows)).round(2)).reset_index(drop=True)


def log(num_rows=300, *, name="date", step="h", seed=0):
    """Return rows in time order whose columns all drift independently."""
    walks = np.random.default_rng(seed).normal(size=(num_rows, 4)).cumsum(0).round(3)
    times = pd.date_range("2024-03-01", periods=num_rows, freq=step)
    return pd.DataFrame(walks, columns=list("abcy")).assign(**{name: times})


def fleet(num_machines=6, num_rows=60):
    """Return the logs of machines with one clock, each at its own level."""
    logs = [log(num_rows, seed=k).assign(machine_id=f"M{k}") for k in range(num_machines)]
    return pd.concat([one.assign(y=one["y"] + 30 * k) for k, one in enumerate(logs)], ignore_index=True)


def independent(num_rows=300, seed=0):
    """Return independent rows whose label depends on their features."""
    rng = np.random.default_rng(seed)
    rows = pd.DataFrame(rng.normal(size=(num_rows, 4)).round(3), columns=list("abcd"))
    return rows.assign(y=(rows["a"] + rng.normal(size=num_rows)).round(3))


def windows(step, num_windows=150, length=32):
    """Return the arrays of shuffled windows of two channels that begin `step` readings apart."""
    rng = np.random.default_rng(0)
    signal = rng.normal(size=(2, step * num_windows + length)).astype(np.float32)
    starts = step * rng.permutation(num_windows)
    x = np.stack([signal[:, start : start + length] for start in starts])
    return {"x": x, "y": rng.integers(2, size=num_windows)}


def write(rows, file):
    """Write a DataFrame as CSV, or arrays as npz; return the path."""
    if isinstance(rows, dict):
        np.savez(file.with_suffix(".npz"), **rows)
        return file.with_suffix(".npz")
    rows.to_csv(file.with_suffix(".csv"), index=False)
    return file.with_suffix(".csv")
