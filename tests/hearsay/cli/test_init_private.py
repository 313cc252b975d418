"""The recipe that `hearsay init` writes for `privacy.epsilon`."""

import pytest

from hearsay.scaffold import table
from hearsay.scaffold.comments import commented
from hearsay.scaffold.private import _gradient_noise
from node.commands.describe import describe
from node.learning.privacy.accountant import with_noise
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support.dictionaries import FIELDS, patients, write_dictionary, write_rows


@pytest.fixture
def init(tmp_path, monkeypatch):
    """Return a function that gives the experiment of three sites, and the lines that `init` prints."""
    monkeypatch.setattr(table, "describe", describe)  # without a process of its own
    for site in range(3):
        write_rows(tmp_path / f"site-{site}.csv", patients(site, 200))

    def init(*overrides, label="label", public=True, shares=(0.5, 0.5)):
        if public is not None:
            fields = [*FIELDS[:-1], FIELDS[-1] | {"shares": shares}]
            file = write_dictionary(tmp_path / "dictionary.json", fields, public=public)
            overrides = (f"data.schema_from={file}", *overrides)
        text, lines = table.table_experiment(tmp_path / "site-{device}.csv", label, overrides, tmp_path)
        (tmp_path / "experiment.toml").write_text(commented(text))
        return load(tmp_path / "experiment.toml"), lines

    return init


@pytest.mark.parametrize("overrides", [(), ("aggregation.secure=true",)], ids=["plain", "secure"])
def test_with_a_public_dictionary_epsilon_is_a_guarantee(init, tmp_path, overrides):
    experiment, lines = init("privacy.epsilon=3", *overrides)
    privacy = experiment.privacy
    assert (privacy.secret, privacy.test_scores, experiment.model.hidden) == (True, "local", ())
    assert not {"privacy.secret", "privacy.test_scores"} & set(experiment.recipe_keys)
    assert experiment.aggregation.is_secure == bool(overrides)
    assert all("per row" in text for text in (lines, (tmp_path / "experiment.toml").read_text()))
    described = describe(experiment)
    assert (described.epsilon_caveats, described.private_steps) == ((), (100,) * 3)
    assert "no guarantee" not in lines


def test_init_says_why_epsilon_is_no_guarantee(init):
    assert "drafted from private rows" in init("privacy.epsilon=3", public=False)[1]
    assert "from the known seed" in init("privacy.epsilon=3", "privacy.secret=false", public=None)[1]


def test_init_asks_for_a_dictionary(init):
    with pytest.raises(BadInput, match="--draft-dictionary"):
        init("privacy.epsilon=3", public=None)


def test_the_learning_rate_falls_with_the_noise(init):
    weak, strong = (init(f"privacy.epsilon={epsilon}")[0] for epsilon in (8, 1))
    assert weak.training.learning_rate > 5 * strong.training.learning_rate
    for experiment in (weak, strong):  # zCDP is a looser bound than that of the accountant
        exact = with_noise(experiment, 0, 160).noise_multiplier / 160 / 3**0.5
        assert exact < _gradient_noise(experiment, 480, 100) < 1.3 * exact


def test_a_regression_scales_its_labels_by_the_dictionary(init):
    experiment, lines = init("privacy.epsilon=3", label="level")
    assert (experiment.task.kind, experiment.scales_labels) == ("regression", True)
    assert "no guarantee" not in lines


def test_a_rare_class_in_the_dictionary_gets_balanced_decisions_and_a_wider_norm(init):
    usual, _ = init("privacy.epsilon=3")
    assert (usual.task.balances_decisions, usual.privacy.clip_norm) == (False, 1)
    rare, lines = init("privacy.epsilon=3", shares=(11, 1))
    assert (rare.task.balances_decisions, rare.privacy.clip_norm) == (True, 4)
    assert rare.training.learning_rate == pytest.approx(usual.training.learning_rate / 4, rel=0.1)
    assert "no guarantee" not in lines
    assert init("privacy.epsilon=3", "privacy.clip_norm=2", shares=(11, 1))[0].privacy.clip_norm == 2
