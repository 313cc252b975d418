"""Models and tables that cannot fit are refused before they are loaded."""

import pytest

from node.workloads.models.build import build
from node.workloads.tables.table import read_table
from protocol.errors import EXIT_BAD_INPUT, BadInput
from protocol.experiment.sections.learning import Data, Model
from protocol.host.memory import require_free_memory
from tests.support.rehearsal import experiment_of, rehearse


@pytest.fixture
def megabyte(monkeypatch):
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: 10**6)


@pytest.mark.usefixtures("megabyte")
def test_estimate_within_the_tolerance_only_warns(capsys):
    require_free_memory(10**6, "those", "less")
    assert not capsys.readouterr().err
    require_free_memory(1.3e6, "those", "less")
    assert "warning: those need" in capsys.readouterr().err


@pytest.mark.usefixtures("megabyte")
def test_model_is_refused_before_it_is_allocated():
    with pytest.raises(BadInput, match=r"parameters need about 40\.0 GB"):
        build(Model(kind="mlp", hidden=(100_000, 100_000)), (2,), 2, seed=0)


@pytest.mark.usefixtures("megabyte")
def test_table_is_refused_before_it_is_hashed(tmp_path, monkeypatch):
    monkeypatch.delattr("node.workloads.tables.table.file_digest")
    (file := tmp_path / "large.csv").write_bytes(bytes(2 * 10**6))
    with pytest.raises(BadInput, match=r"large\.csv: its cells need"):
        read_table(str(file), Data(), numeric_labels=False)


@pytest.mark.usefixtures("megabyte")
def test_one_hot_features_are_compared_with_free_memory(tmp_path):
    (file := tmp_path / "a.csv").write_text(
        "town,label\n" + "".join(f"t{k % 90},{k % 2}\n" for k in range(5000))
    )
    with pytest.raises(BadInput, match=r"90 features of 5,000 rows need .* column town"):
        rehearse(experiment_of(data={"kind": "table", "file": str(file)}))


@pytest.mark.processes
@pytest.mark.parametrize(
    "settings",
    [
        'model.kind = "mlp"\nmodel.hidden = [2000, 2000]',
        'model.kind = "net:build"',
        'model.kind = "net:build"\ndata.kind = "table"\ndata.file = "{device}.csv"',
    ],
)
def test_devices_that_fit_only_one_by_one_are_refused(commands, tmp_path, settings):
    (tmp_path / "net.py").write_text(
        "from torch import nn\n"
        "def build():\n"
        "    return nn.Sequential(nn.Flatten(), *map(nn.LazyLinear, [2000, 2000, 10]))\n"
    )
    (tmp_path / "0.csv").write_text("x,label\n" + "".join(f"{k % 7 / 3},{k % 2}\n" for k in range(50)))
    (tmp_path / "a.toml").write_text(f"devices = 8\n{settings}")
    before = "from protocol.host import memory; memory.free_memory_bytes = lambda: 7e8"
    process = commands.start("run", "a.toml", before=before, cwd=tmp_path)
    _, stderr = process.communicate(60)
    assert process.returncode == EXIT_BAD_INPUT
    assert "parameters: 8 devices need about" in stderr
