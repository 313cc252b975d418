"""Results and plans of runs whose devices are scripts, with loops and metrics of their own."""

import pytest
import torch
from safetensors.torch import load_file, save_file

import hearsay
from coordinator.network.network import lay_out
from coordinator.network.traces.measured import measured_of
from coordinator.results.figures.series import over_devices
from coordinator.results.folder.start_event import start_event
from coordinator.results.history.history import history
from coordinator.results.history.run_state import RunState
from coordinator.results.history.script_score import score_among
from coordinator.results.log.events import Ended, Finished
from coordinator.results.summary.summary import summarise
from coordinator.results.summary.validity import late_warnings
from hearsay.sweeps.analysis.curves import scores
from node.workloads.export import export_model
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.wire.choice import Choice
from protocol.wire.messages.from_device import Score
from tests.support.builders import make_ready, make_report
from tests.support.traces import LINKS

SCRIPTS = Experiment(devices=2, graph={"kind": "complete"}, training={"loop": "script"})


def run_of(*logged, experiment=SCRIPTS):
    """Return the events of a run in which each device logs these metrics in its rounds."""
    ready, pids = {k: make_ready(k) for k in (0, 1)}, {0: 1, 1: 2}
    rest = {"run_id": "run-1", "correction_step": 0.0, "startup_wall_s": 0.0}
    events = [start_event(experiment, lay_out(experiment), ready, pids, **rest)]
    for device, rounds in enumerate(logged):
        events += [make_report(device, k, loss=None, metrics=one) for k, one in enumerate(rounds)]
        events.append(Finished(device=device, rounds=len(rounds)))
    return [*events, Ended(how="finished", rounds=tuple(map(len, logged)), wall_s=1.0)]


def test_each_script_counts_with_its_last_values_however_long_its_loop(tmp_path):
    events = run_of([{"lr": 1.0}, {"f1": 0.5}], [{}, {"f1": 0.1}, {"f1": 0.9}, {"lr": 3.0}])
    run, state = history(events), RunState(2, ())
    for event in events:
        state.apply(event)
    summary = summarise(run, SCRIPTS, [], tmp_path)
    assert (summary.valid, summary.rounds_of_scripts, summary.devices_left) == (True, (2, 4), ())
    assert (summary.score.name, summary.score_worst, summary.loss_mean) == ("f1", 0.5, None)
    assert summary.metrics_mean == state.means() == {"f1": 0.7, "lr": 2.0}
    assert state.rounds == 4
    assert over_devices(run, "f1").rounds.tolist() == [2, 3]
    assert scores(run) == [(2, 0.3), (3, 0.7)]


def test_scores_of_a_servers_older_models_are_left_out(tmp_path):
    sampled = Experiment(
        devices=2, aggregation={"kind": "server", "participation": 0.5}, training={"loop": "script"}
    )
    run = history(run_of([{"f1": 0.1}, {"f1": 0.9}], [{"f1": 0.1}, {}], experiment=sampled))
    run.scored_after[1] = {"f1": 5}
    summary = summarise(run, sampled, [], tmp_path)
    assert (summary.score_mean, summary.score_worst, summary.scored_model) == (0.9, 0.9, "")


@pytest.mark.parametrize(
    ("sleep_share", "choice", "warns"),
    [(0.5, None, False), (0.01, None, True), (0, Choice(False, False, 0, 1, 32, 0, 1e9), False)],
)
def test_a_rest_in_the_last_rounds_is_not_taken_for_a_shorter_loop(sleep_share, choice, warns):
    experiment = Experiment(devices=2, graph={"sleep_share": sleep_share}, training={"loop": "script"})
    events = run_of([{}] * 4, [{}] * 4)
    for number, event in enumerate(events):
        if event.kind == "report":
            rests = event.device == 1 and event.round > 0
            changes = {"local_steps": 0, "choice": choice} if rests else {"local_steps": 5}
            events[number] = event.model_copy(update=changes)
    warnings = late_warnings(history(events), experiment)
    assert ("trained alone" in "".join(warnings)) == warns


def test_summary_names_identical_steps_and_the_scored_model(tmp_path):
    found = {"steps_hash": "a", "scored_after": {"f1": 3, "lr": 1}}
    events = [e.model_copy(update=found) if e.kind == "report" else e for e in run_of(*[[{"f1": 1}]] * 2)]
    summary = summarise(history(events), SCRIPTS, [], tmp_path)
    assert summary.scored_model == "that of step 3, not the saved one"
    assert "devices 0, 1: the first steps were identical" in summary.warnings[0]


def test_scripts_that_never_average_get_a_warning(tmp_path):
    summary = summarise(history(run_of([], [])), SCRIPTS, [], tmp_path)
    assert (summary.score_mean, summary.rounds) == (None, 0)
    assert "peer.step()" in summary.warnings[0]


def test_a_server_with_a_shorter_loop_gets_a_warning(tmp_path):
    fedavg = Experiment(devices=2, aggregation={"kind": "server"}, training={"loop": "script"})
    for lengths, num_warnings in (((1, 2), 1), ((2, 1), 0)):
        run = history(run_of(*([{}] * length for length in lengths)))
        assert len(summarise(run, fedavg, [], tmp_path).warnings) == num_warnings


@pytest.mark.parametrize(("lengths", "warns"), [((2, 4), True), ((3, 4), False), ((40, 42), False)])
def test_a_script_that_trains_alone_for_long_gets_a_warning(lengths, warns, tmp_path):
    run = history(run_of(*([{}] * length for length in lengths)))
    warnings = summarise(run, Experiment(devices=2, training={"loop": "script"}), [], tmp_path).warnings
    assert ["device 1 trained alone for its last 2" in one for one in warnings] == [True] * warns


@pytest.mark.parametrize(("idle", "warns"), [((4, 5), True), ((1, 2, 4, 5), False)])
def test_a_script_that_only_follows_is_no_company_unless_it_does_so_in_each_epoch(idle, warns, tmp_path):
    events = [
        e.model_copy(update={"local_steps": 0})
        if e.kind == "report" and e.round in idle and not e.device
        else e
        for e in run_of([{}] * 6, [{}] * 6)
    ]
    warnings = summarise(history(events), SCRIPTS, [], tmp_path).warnings
    assert ["device 1 trained alone for its last 2" in one for one in warnings] == [True] * warns


@pytest.mark.parametrize(
    ("names", "score"),
    [
        (["lr", "f1", "accuracy"], ("accuracy", True)),
        (["lr", "eval_loss", "train_acc", "val/Acc"], ("val/Acc", True)),
        (["epoch", "eval_loss"], ("eval_loss", False)),
        (["gain"], ("gain", True)),
    ],
)
def test_the_score_is_chosen_among_the_logged_metrics(names, score):
    assert tuple(score_among(names, Score()).model_dump().values()) == score


@pytest.mark.parametrize(
    ("named", "names", "score"),
    [
        ("accuracy", ["in_training/accuracy"], "accuracy"),
        ("accuracy", ["in_training/accuracy", "test_loss"], "test_loss"),
        ("kl", ["in_training/reward", "in_training/kl", "test_loss"], "in_training/kl"),
        ("kl", ["in_training/kl", "kl"], "kl"),
        ("in_training/accuracy", ["accuracy", "in_training/accuracy"], "in_training/accuracy"),
    ],
)
def test_a_training_metric_is_the_score_only_if_the_script_has_named_it(named, names, score):
    assert score_among(names, Score(name=named, higher_is_better=False)) == Score(
        name=score, higher_is_better=False
    )


def test_a_plan_for_a_script_has_the_costs_of_built_in_devices_of_its_size(planned, small):
    built_in = planned("training.local_steps=2", "training.batch_size=4")
    table = hearsay.load_experiment(small).model_dump(
        include={"devices", "seed", "graph", "radio", "codec", "device"}
    )
    plan = hearsay.plan(
        table | {"training": {"local_steps": 2, "batch_size": 4}},
        parameters=built_in.num_parameters,
        rounds=built_in.rounds,
    )
    assert (plan.run, plan.theory, plan.samples_per_class) == (built_in.run, None, ())
    with pytest.raises(BadInput, match="parameters"):
        hearsay.plan({"training": {"loop": "script"}})


def test_an_open_end_takes_the_whole_of_a_trace(tmp_path):
    (tmp_path / "links.txt").write_text(LINKS)
    table = {"devices": 3, "trace": {"links": str(tmp_path / "links.txt"), "round_s": 60}}
    scripts = hearsay.load_experiment(table, {"training.loop": "script"})
    measured, whole = measured_of(scripts), hearsay.load_experiment(table, {"rounds": 11})
    assert "covers 11 rounds" in measured.warnings[-1]
    assert lay_out(scripts).graph.adj == lay_out(whole).graph.adj


def test_the_mean_of_the_scripts_tensors_is_exported(tmp_path):
    for device in (0, 1):
        tensors = {"w": torch.full((2,), 1.0 + device, dtype=torch.bfloat16), "n": torch.tensor(5 + device)}
        save_file(tensors, tmp_path / f"device-{device}.safetensors")
    export_model(SCRIPTS, tmp_path, {0: 1, 1: 1}, tmp_path / "model")
    mean = load_file(tmp_path / "model/model.safetensors")
    assert (mean["w"].tolist(), mean["w"].dtype, mean["n"].item()) == ([1.5, 1.5], torch.bfloat16, 5)
