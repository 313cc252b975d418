"""`training.local_steps` as a list: each device takes, and pays for, its own number of steps."""

import numpy as np
import pytest

import hearsay
from coordinator.centralized import centralized
from node.learning.privacy.accountant import plan_privacy
from protocol.errors import BadInput
from tests.node.aggregation.test_method_evaluation import logged
from tests.support.rehearsal import rehearse, with_settings

STEPS = [1, 4, 2, 3]
LISTED = f"training.local_steps={STEPS}"


@pytest.mark.parametrize(
    "method", ["dpsgd", "exact_diffusion", "gradient_tracking", "fedavg", "scaffold", "diloco", "local"]
)
def test_a_list_equals_local_epochs_with_as_many_batches(method):
    """Local epochs are an older way to unequal steps, which corrections and schedules already follow."""
    common = (f"method={method}", "rounds=3", "training.batch_size=8")
    common += (f"data.partition={__name__}:by_steps",)
    listed = rehearse(with_settings(*common, LISTED))
    by_epochs = rehearse(with_settings(*common, "training.local_epochs=1"))
    for device, steps in enumerate(STEPS):
        assert [report.local_steps for report in listed.reports[device]] == [steps] * 3
        assert listed.joules(device) == pytest.approx(by_epochs.joules(device))
    for name, x in by_epochs.parameters.items():
        np.testing.assert_array_equal(listed.parameters[name], x)


def by_steps(labels):
    return np.split(np.arange(8 * sum(STEPS)), 8 * np.cumsum(STEPS)[:-1])


def test_privacy_counts_the_steps_of_each_device():
    experiment = with_settings(LISTED, "rounds=5", "privacy.epsilon=3")
    spent = [plan_privacy(experiment, device, 100) for device in range(4)]
    assert [one.steps for one in spent] == [5 * steps for steps in STEPS]
    assert [one.epsilon for one in spent] == pytest.approx([3] * 4, abs=0.05)


def test_centralized_baseline_takes_the_steps_of_all():
    assert centralized(with_settings(LISTED), [100] * 4).training.local_steps == sum(STEPS)


@pytest.mark.parametrize(
    "settings",
    [
        ["training.local_steps=[1, 2]"],
        ["training.local_steps=[1, 0, 1, 1]"],
        ["training.local_steps=[1, 1.5, 1, 1]"],
        [LISTED, "aggregation.overlap_steps=2"],
        [LISTED, "method=fedavg", "data.clients=10"],
    ],
    ids=" ".join,
)
def test_refusals(settings):
    with pytest.raises(BadInput, match=r"training\.local_steps"):
        with_settings(*settings)


class LogsSteps(hearsay.Method):
    """Logs the local steps that it is told."""

    def update_(self, x, answers, step):
        answers.mix_(x, step.size)
        step.log(steps=step.experiment.training.local_steps)


def test_a_custom_method_reads_the_steps_of_its_device():
    found = rehearse(with_settings(LISTED, "rounds=1", f"aggregation.method={__name__}:LogsSteps"))
    assert [logged(found, device, "steps") for device in range(4)] == [[steps] for steps in STEPS]
