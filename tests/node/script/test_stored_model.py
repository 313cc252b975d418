"""Which model a script continues from: the stored one, or the weights with which it joins."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

import hearsay
from node.host.checkpoint import read_checkpoint
from node.host.processor import CPU
from node.rounds.features.outage_watch import OutageWatch
from node.script.stored_model import StoredModel, try_to_write
from node.script.trainer_facts import TrainerFacts, joining_with

RADIO = SimpleNamespace(meter=SimpleNamespace(air_s=0.0, spent_j=0.0))
AVERAGER = SimpleNamespace(features=(), feature=lambda _: None, radio=RADIO)
FIRST, OTHER, WAY = torch.randn(3, 1000, generator=torch.Generator().manual_seed(0))


def process(x, run_id="run"):
    welcome = SimpleNamespace(experiment=hearsay.load_experiment({}), device=0, run_id=run_id)
    model = SimpleNamespace(x=x.clone(), layout_hash="layout", unshared_tensors=dict)
    return StoredModel(welcome, model, can_continue=True)


@pytest.fixture
def stopped(tmp_path):
    stored = process(FIRST)
    assert stored.find(tmp_path) is None
    stored.begin(AVERAGER, None, 0, has_returned=False)
    assert stored.save(AVERAGER, 7, FIRST + WAY)
    return stored


@pytest.mark.parametrize(
    ("x", "is_restored"),
    [(FIRST, True), (OTHER, True), (torch.cat([FIRST[:900], OTHER[900:]]), True), (FIRST + WAY / 2, False)],
    ids=["seeded", "unseeded", "pretrained with a new head", "own checkpoint"],
)
def test_only_a_checkpoint_wins_over_the_stored_model(stopped, tmp_path, x, is_restored):
    found = process(x).find(tmp_path)
    assert (found.rounds, found.is_loaded) == (7, not is_restored)


@pytest.mark.parametrize("has_checkpoint", [True, False])
def test_a_trainer_that_loads_none_of_its_checkpoints_gets_the_stored_round(
    stopped, tmp_path, has_checkpoint
):
    stopped.note_own_checkpoint(AVERAGER, 8, FIRST + WAY)
    with joining_with(TrainerFacts(may_load_state=has_checkpoint)):
        assert process(FIRST).find(tmp_path).has_own_checkpoints == has_checkpoint


@pytest.mark.parametrize("is_earlier", [True, False])
def test_only_a_run_of_an_earlier_release_may_go_on_without_averaging_all_layers(
    stopped, tmp_path, is_earlier
):
    [file] = tmp_path.glob("checkpoints/*")
    state = read_checkpoint(file, CPU)
    try_to_write(
        file, {key: one for key, one in state.items() if not is_earlier or key != "allows_unaveraged"}
    )
    for rounds in (8, 9):
        resumed = process(FIRST)
        resumed.find(tmp_path)
        assert resumed.allows_unaveraged == is_earlier
        assert resumed.save(AVERAGER, rounds, FIRST + WAY)


def test_another_run_starts_anew(stopped, tmp_path):
    assert process(FIRST, "another").find(tmp_path) is None


def test_a_finished_script_stores_nothing_when_it_saves_its_state(stopped, tmp_path):
    stopped.remove()
    stopped.note_own_checkpoint(AVERAGER, 8, FIRST + WAY)
    assert process(FIRST).find(tmp_path) is None


def test_a_site_stores_once_each_time_that_it_is_cut_off(stopped, tmp_path):
    def stored_after(rounds, *, is_cut_off):
        outages = Mock(spec=OutageWatch, outage=SimpleNamespace(is_cut_off=is_cut_off))
        changed = {"features": [outages], "control": SimpleNamespace(checkpoint_every=10), "watch": Mock()}
        averager = SimpleNamespace(**vars(AVERAGER) | changed)
        stopped.save_if_due(averager, rounds)
        if rounds == 11:  # the script saves its own state, and then gets SIGTERM
            stopped.note_own_checkpoint(averager, rounds, FIRST)
            stopped.save(averager, rounds, FIRST)
        return process(OTHER).find(tmp_path).rounds

    found = [stored_after(rounds, is_cut_off=rounds not in (8, 12)) for rounds in range(8, 15)]
    assert found == [7, 9, 9, 9, 9, 13, 13]
