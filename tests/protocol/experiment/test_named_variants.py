"""The `[variants.NAME]` tables of an experiment file."""

import pytest

from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load, paths_as_written

COMMON = 'devices = 4\nmethod = "fedprox"\n[training]\nlearning_rate = 0.3\n'
OURS = """\
import hearsay


class Ours(hearsay.Method):
    def __init__(self, pull=0.5):
        self.pull = pull

    def update_(self, x, answers, step):
        answers.mix_(x, self.pull * step.size)
"""


@pytest.fixture
def write(tmp_path):
    def write(variants):
        file = tmp_path / "project" / "experiment.toml"
        file.parent.mkdir(exist_ok=True)
        file.with_name("ours.py").write_text(OURS)
        file.with_name("rows.csv").write_text("a,label\n1,0\n2,1\n")
        file.write_text(COMMON + variants)
        return file

    return write


@pytest.mark.parametrize(
    "table",
    [
        '[variants.A]\nmethod = "dpsgd"\ngraph.kind = "complete"\ntraining.local_steps = 7\n',
        '[variants.A]\nmethod = "dpsgd"\ngraph = {kind = "complete"}\n[variants.A.training]\nlocal_steps = 7',
        '[variants]\nA = {method = "dpsgd", "graph.kind" = "complete", "training.local_steps" = 7}\n',
    ],
)
def test_variant_equals_its_overrides(write, table):
    """Its method replaces that of the file, whose proximal term is gone."""
    expected = load(write(""), ["method=dpsgd", "graph.kind=complete", "training.local_steps=7"])
    found = load(write(table), ["variant=A"])
    assert found == expected
    assert (found.training.proximal, found.training.learning_rate) == (0, 0.3)


def test_common_settings_run_without_a_variant(write, capsys):
    expected = load(write(""))
    assert "variant" not in capsys.readouterr().err
    assert load(write('[variants.A]\nmethod = "dpsgd"\n[variants.B]\nno_such_key = 1\n')) == expected
    assert "--set variant=NAME chooses: A, B" in capsys.readouterr().err


@pytest.mark.parametrize("overrides", [["rounds=9", "variant=A"], ["variant=B", "variant=A", "rounds=9"]])
def test_override_of_a_single_run_wins(write, overrides):
    found = load(write("[variants.A]\nrounds = 5\ndevices = 6\n[variants.B]\nname = 'b'\n"), overrides)
    assert (found.rounds, found.devices, found.name) == (9, 6, load(write("")).name)


def test_paths_start_at_the_file(write, tmp_path, monkeypatch):
    file = write(
        '[variants.A]\nmethod = "dpsgd"\naggregation.method = "ours:Ours"\naggregation.pull = 0.8\n'
        'data = {kind = "table", file = "rows.csv", label = "label"}\n'
    )
    (tmp_path / "ours.py").write_text("raise SystemExit")
    (tmp_path / "rows.csv").write_text("")
    monkeypatch.chdir(tmp_path)
    found = load(file.relative_to(tmp_path), ["variant=A"])
    assert found.aggregation.method == f"{file.parent / 'ours.py'}:Ours"
    assert found.data.file == str(file.parent / "rows.csv")
    assert "rows.csv" in paths_as_written(found, file, ["variant=A"]).values()


@pytest.mark.parametrize("name", ["Top-k (1 %)", "v1.2", "10", "1e3", "true", "a=b, c", "λ = 0,5", "$x$"])
def test_names_are_text(write, name):
    file = write(f'[variants."{name}"]\nrounds = 77\n')
    assert load(file, [f"variant={name}"]).rounds == load(file, [f'variant="{name}"']).rounds == 77


@pytest.mark.parametrize(
    ("table", "override", "message"),
    [
        ("", "variant=A", "the file has no variants; add one, as in [variants.Ours]"),
        ("[variants.Ours]", "variant=ours", "variant = ours: unknown variant; did you mean 'Ours'?"),
        ("[variants.A]\n[variants.B]", "variant=all", "a run takes one of: A, B"),
        ("[variants.A]", "variants=all", "only the file defines variants; choose one with variant=NAME"),
        ("[variants.all]", "rounds=1", "'all' cannot be the name of a variant"),
        ("[variants]\nrounds = 3", "rounds=1", "variants.rounds: is a value; put settings below"),
        ("[[variants]]\nname = 'A'", "rounds=1", "variants: expected a table for each variant"),
        ("[variants.A]\nseed = 3", "variant=A", "variants.A: seed: a variant cannot set it"),
        ("[variants.A]\ntune.rounds = 3", "variant=A", "variants.A: tune: expected lists"),
        ("[variants.A]\ntune.rounds = []", "variant=A", "variants.A: tune: expected lists"),
        ("[variants.k0.5]\nrounds = 3", "rounds=1", "a name with a dot needs quotes"),
        ("[variants.A]\nround = 3", "variant=A", "variant A: unknown setting 'round'"),
        ("[variants.A]\nmethod = 'ours:Ours'", "variant=A", 'write aggregation.method = "ours:Ours"'),
        ("", "method=ours:Ours", "put that in a table [variants.NAME] and sweep variant=all"),
    ],
)
def test_bad_variants(write, table, override, message):
    with pytest.raises(BadInput) as caught:
        load(write(table), [override])
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)
