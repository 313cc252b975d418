"""`hearsay export`: tables of runs and sweeps in files."""

import sys

import pandas as pd
import pytest

from hearsay.sweeps.analysis import export
from hearsay.sweeps.analysis.export import write_tables
from hearsay.sweeps.analysis.frames import Frames
from protocol.errors import BadInput
from tests.support.logs import STARTED
from tests.support.pages import rounds_of, write_run


@pytest.mark.processes
def test_export_of_sweep_and_run(shell, small, whole_run, tmp_path):
    """Swept keys and all other settings that differ are columns, in both formats."""
    sweep, run = tmp_path / "sweep", whole_run().out
    axes = "seed=1:2", "model.hidden=[8],[16]"
    code, _, stderr = shell(
        "sweep",
        small,
        *axes,
        "--set",
        "rounds=2",
        "--set",
        "transport.kind=memory",
        "--out",
        sweep,
        draws=False,
    )
    assert code == 0, stderr
    code, stdout, _ = shell("export", sweep)
    assert stdout.split() == [str(sweep / f"{name}.csv") for name in ("rounds", "devices", "links")]
    rounds = pd.read_csv(sweep / "rounds.csv")
    assert rounds.columns[:4].tolist() == ["run", "seed", "model.hidden", "device"]
    assert rounds.groupby(["seed", "model.hidden"]).size().to_dict() == {
        (seed, hidden): 2 * 4 for seed in (1, 2) for hidden in ("[8]", "[16]")
    }
    shell("export", sweep, run, "--format", "parquet", "--out", tmp_path)
    devices = pd.read_parquet(tmp_path / "devices.parquet")
    assert (devices["rounds"] == devices["num_rounds"]).all()
    assert devices.groupby(["rounds", "seed"])["run"].nunique().to_dict() == {(2, 1): 2, (2, 2): 2, (6, 1): 1}


def test_column_of_words_and_numbers(tmp_path, monkeypatch):
    table = pd.DataFrame({"training.local_steps": [5, "adaptive"], "device": [0, 0]})
    monkeypatch.setattr(export, "read_frames", lambda _: Frames(table, table, table, table))
    file = write_tables([tmp_path], "parquet", None)[0]
    assert pd.read_parquet(file)["training.local_steps"].tolist() == ["5", "adaptive"]


@pytest.mark.parametrize("form", ["csv", "parquet"])
@pytest.mark.parametrize("name", ["rounds", "devices", "links"])
def test_an_export_keeps_each_differing_file(tmp_path, name, form):
    run, file = tmp_path / "run", tmp_path / f"{name}.{form}"
    write_run(run, [STARTED])
    write_tables([run], form, tmp_path)
    contents = [b"", b'"\xff\x00', file.read_bytes() + b"an added row\n"]
    for content in contents:
        file.write_bytes(content)
        write_tables([run], form, tmp_path)
        write_tables([run], form, tmp_path)
    assert [one.read_bytes() for one in sorted(tmp_path.glob(".replaced/*/*"))] == contents

    write_run(run, [STARTED, *rounds_of([0])])
    for _ in range(2):
        rounds, *_ = write_tables([run], form, tmp_path)
        assert len(getattr(pd, f"read_{form}")(rounds)) == 3


def test_refused_exports(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    for form, folders, error in (
        ("csv", [tmp_path], "not the folder of a run or a sweep"),
        ("csv", [tmp_path, tmp_path], "--out: is needed with several folders"),
        ("cvs", [tmp_path], "did you mean 'csv'?"),
        ("parquet", [tmp_path], r"pip install .*\[parquet\]"),
    ):
        with pytest.raises(BadInput, match=error):
            write_tables(folders, form, None)
