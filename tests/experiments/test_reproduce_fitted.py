"""The comparison of the fitted rule with fixed local steps."""

import pytest

from coordinator.network.network import lay_out
from coordinator.schedule.cost_estimate import fitted_step_table
from coordinator.schedule.epochs import Epochs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay import load_experiment
from hearsay.papers.comparisons.p1.fitted import NO_FIT, PLAIN
from hearsay.papers.comparisons.p1.paper import PAPER
from protocol.link.channel import frame_layout
from protocol.theory.fitted import best_rounds


@pytest.mark.parametrize(("name", "num_parameters"), [("fitted-pooled", 1930), ("fitted-digits", 2410)])
def test_the_arm_without_a_fit_has_the_rounds_with_which_the_fit_begins(name, num_parameters):
    [comparison] = PAPER.comparisons(quick=False, only=[name])
    planned = []
    for arm in (one for one in comparison.arms if one.name.startswith(PLAIN)):
        experiment = load_experiment(comparison.file, arm.settings)
        inputs = CostInputs(experiment, frame_layout(experiment, num_parameters), lay_out(experiment))
        first = Epochs(experiment, inputs.network, inputs).first()
        planned.append(best_rounds(fitted_step_table(experiment, inputs.network, first)))
    assert planned == [arm.settings["rounds"] for arm in comparison.arms if arm.name.startswith(NO_FIT)]
