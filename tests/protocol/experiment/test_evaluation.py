"""Which rounds and devices `training.evaluate` selects, and what it rules out."""

import pytest

from protocol.errors import BadInput
from protocol.experiment.evaluation import is_evaluated_throughout, next_evaluation
from protocol.experiment.files.toml_file import load
from protocol.experiment.standalone import require_standalone


@pytest.mark.parametrize(
    ("every", "expected"), [(0, [5] * 6), (1, [0, 1, 2, 3, 4, 5]), (4, [3, 3, 3, 3, 5, 5])]
)
def test_due_rounds(small, every, expected):
    experiment = load(small, [f"training.evaluate_every={every}"])
    assert [next_evaluation(experiment, round_) for round_ in range(6)] == expected


@pytest.mark.parametrize(("number", "expected"), [(1, 1), (2, 2), (9, 2)])
def test_sample_has_only_honest_devices(small, number, expected):
    experiment = load(small, [f"training.evaluate={number}", 'attack=[{kind="noise",devices=[0,2]}]'])
    sample = {device for device in range(4) if is_evaluated_throughout(experiment, device)}
    assert len(sample & {1, 3}) == len(sample) == expected


@pytest.mark.parametrize(
    ("setting", "named"),
    [
        ('model.local=["*.bias"]', "model.local"),
        ("runtime.site_files=local", "runtime.site_files"),
        ("seed=1", "a coordinator is needed"),
    ],
)
def test_mean_is_refused_by_name(small, setting, named):
    with pytest.raises(BadInput, match=r'set training\.evaluate to "split"') as raised:
        require_standalone(load(small, ["training.evaluate=mean", setting]))
    assert named in str(raised.value)
