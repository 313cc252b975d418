"""Rounds of whole passes, on devices with unequal numbers of samples."""

from math import ceil

import pytest

from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.experiment.sized import with_sizes
from protocol.link.access.rhythm import planned_compute_s
from protocol.theory.caps import Budget, PlannedCosts, covered_steps
from tests.support.rehearsal import experiment_of, rehearse

UNEQUAL = {"data": {"partition": "quantity"}, "training": {"local_epochs": 2, "batch_size": 16}}
SAMPLE_AIR_S = 2e6 / 1e9


@pytest.mark.parametrize("kind", ["gossip", "tree"])
def test_run_and_plan_count_the_samples(kind, monkeypatch):
    monkeypatch.setattr("hearsay.planning.plan.describe", describe)
    experiment = experiment_of(**UNEQUAL, aggregation={"kind": kind})
    run, plan = rehearse(experiment), make_plan(experiment)
    sizes = run.starts[0].num_samples
    assert len({ceil(size / 16) for size in sizes}) > 1
    assert planned_compute_s(with_sizes(experiment, sizes)) == pytest.approx(2 * max(sizes) * SAMPLE_AIR_S)
    for device, (size, work) in enumerate(zip(sizes, plan.run.devices, strict=True)):
        for report in run.reports[device]:
            assert report.local_steps == work.local_steps_first == 2 * ceil(size / 16)
            assert report.cost.compute_air_s == pytest.approx(2 * size * SAMPLE_AIR_S)
    assert plan.run.air_s == pytest.approx(max(map(run.air_s, range(4))), rel=0.02)
    assert plan.run.joules == pytest.approx(sum(map(run.joules, range(4))), rel=0.02)


@pytest.mark.parametrize("last", [1, 9, 16])
def test_pass_that_is_cut_short_stays_in_its_budget(last):
    batches = [16, 16, 16, last] * 2  # a joule for each sample
    costs = PlannedCosts(local_j=sum(batches) / 8, local_air_s=1, aggregation_j=0, aggregation_air_s=0)
    for joules in range(sum(batches) + 1):
        left, nothing = Budget(energy_j=joules, air_s=99), Budget(energy_j=0, air_s=0)
        steps = covered_steps(8, left, nothing, costs, waiting_air_s=0, is_uneven=True)
        assert sum(batches[:steps]) <= joules
    assert steps == 8


def test_epochs_replace_steps(write):
    file = write("training.local_steps = 3")
    assert load(file, ["training.local_epochs=2"]).training.steps_per_round(33) == 4
    with pytest.raises(BadInput, match=r"local_steps has no effect with training\.local_epochs = 2"):
        load(write("training = {local_steps = 3, local_epochs = 2}"))
