"""A run has one result: sweep, table, export and the last point of every curve agree with its summary."""

import shutil
from random import Random

import pytest
import torch

import hearsay
from coordinator.results.figures.series import over_devices
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from hearsay.sweeps.analysis.curves import TOTALS, read_curves
from hearsay.sweeps.analysis.frames import read_frames
from hearsay.sweeps.points.record import numbers_of
from tests.simulation.coordinated import Local
from tests.simulation.plan import Fault, Plan, merged
from tests.simulation.scripts import Scripts

STAR = {"graph": {"kind": "star"}}
SERVER = STAR | {"aggregation": {"kind": "server"}}
SAMPLING = merged(SERVER, {"aggregation": {"participation": 0.5}})
KINDS = (
    ("budgets", {}),
    ("budgets", STAR | {"aggregation": {"relays": 1}}),
    ("budgets", {"aggregation": {"kind": "tree", "epoch_rounds": 1}}),
    ("plain", SAMPLING),
    ("scripts", {}),
    ("scripts", SAMPLING),
    ("budgets", SERVER),
    ("plain", merged(SERVER, {"aggregation": {"server_trains": False}})),
    ("plain", STAR | {"aggregation": {"relays": 1}}),
    ("plain", {}),
)
"""Seeds use these in turn."""


class LoggingScripts(Scripts):
    """Scripts whose loops differ in length, and which log a score in rounds of their own."""

    def _train(self, device):
        random = Random(f"{self.plan.seed} {device}")  # noqa: S311
        rounds = random.randint(4, 8) if device else 8
        every = random.randint(1, 3)
        model = torch.nn.Linear(40, 3)
        for parameter in model.parameters():
            torch.nn.init.constant_(parameter, 0.1)
        self.truth.clear_tracers_(model.weight)
        optimiser = torch.optim.SGD(model.parameters(), lr=0.05)
        with hearsay.join(
            model, optimiser, self.invitation_of(device), folder=self.site_folder(device)
        ) as peer:
            while peer.round < rounds:
                optimiser.zero_grad()
                loss = (model(torch.ones(8, 40)) - device).square().mean() / 100
                loss.backward()
                optimiser.step()
                if peer.step(loss) and peer.round % every == 0:
                    peer.log(accuracy=random.random())


def draw(seed):
    random = Random(seed)  # noqa: S311
    kind, settings = KINDS[seed % len(KINDS)]
    settings = merged({"devices": 4, "rounds": 8, "graph": {"kind": "complete"}}, settings)
    faults = ()
    if random.random() < 0.5:
        faults = (Fault("kill", random.randint(1, 3), random.randint(0, 2)),)
        settings["runtime"] = {"restarts": 0 if kind == "scripts" else random.randint(0, 1)}
    if kind == "scripts":
        return Plan("scripts", faults, settings, seed=seed)
    training = {
        "evaluate_every": random.choice((0, 1, 3)),
        "evaluate": random.choice(("split", "all", "mean", 2)),
    }
    settings["training"] = {"local_steps": 1} | training
    if kind == "budgets":
        settings["rounds"] = random.choice((8, 20))  # some devices leave early, or all of them
        settings["device"] = {"cycles_per_sample": 1e6, "idle_power_w": 0.1, "tx_circuit_power_w": 0}
        settings["budget"] = {"joules": [random.uniform(0.02, 0.1) for _ in range(4)]}
        settings["data"] = {"num_features": 100}
    return Plan("local", faults, settings, seed=seed)


def last_point(folder, y):
    return read_curves([folder], x="round", y=y, band="seed").curves[0].mean[-1]


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(6, 60))]
)
@pytest.mark.filterwarnings("ignore:devices did not learn together")  # as when budgets part them
def test_all_results_are_those_of_the_summary(seed, tmp_path):
    plan = draw(seed)
    with (LoggingScripts if plan.has_scripts else Local).run(plan) as fleet:
        summary = fleet.summary
        folder = shutil.copytree(fleet.folder, tmp_path / "run")
    assert summary.how == "finished"
    assert summary.devices_left or seed >= 3, "the first seeds must test budgets"
    swept = numbers_of(summary, digital=False)
    score = swept.score_mean if swept.mean_model_score is None else swept.mean_model_score
    results = {"": score, "score_mean": swept.score_mean, "loss": swept.loss_mean}
    totals = {name: getattr(summary, name) for name in TOTALS if summary.clock != "wall"}
    for y, result in (results | totals).items():
        assert hearsay.table(folder, y=y)["mean"].item() == result, y
    if swept.consensus_distance is not None:
        assert last_point(folder, "consensus") == swept.consensus_distance

    exported = read_frames([folder])
    devices = exported.devices
    survivors = devices[devices["end"] != "lost"]
    if not (plan.has_scripts and "aggregation" in plan.settings):  # older models of a server do not count
        assert survivors["accuracy"].mean() == pytest.approx(swept.score_mean)
    losses = survivors["loss"]
    if not plan.has_scripts:  # of the others, only those count that trained last
        stayed = survivors.index[survivors["end"] != "left"]
        trained = exported.rounds[exported.rounds["device"].isin(stayed)].dropna(subset="loss")
        last = trained[trained["round"] == trained["round"].max()].set_index("device")["loss"]
        losses = losses.where(survivors["end"] == "left", last)
    assert losses.mean() == pytest.approx(swept.loss_mean)
    if totals:
        assert (devices["joules"].sum(), survivors["air_s"].max()) == pytest.approx(
            (swept.joules, swept.air_s)
        )

    # Curves must arrive at the result by themselves, and not by a jump in their last point.
    (folder / "summary.json").unlink()
    for y, result in results.items():
        assert last_point(folder, y) == pytest.approx(result), y
    log = history(read_events(folder))
    assert over_devices(log, "accuracy").mean[-1] == pytest.approx(swept.score_mean)
    assert over_devices(log, "loss").mean[-1] == pytest.approx(swept.loss_mean)
