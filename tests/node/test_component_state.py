"""The path of an attribute may have keys from a site's data, so the coordinator never gets it."""

import pytest
import torch

from node.learning.model.flat_model import flatten
from node.records.component_state import ComponentState
from node.site.error_texts import shared_text
from protocol.errors import BadInput
from protocol.host.notes import take_warnings
from tests.support.rehearsal import experiment_of

PATH = "self.by_patient['Mark']"


@pytest.fixture
def components():
    experiment = experiment_of(task={"kind": "own:Task"})
    components = ComponentState(experiment, flatten(torch.nn.Linear(1, 1), experiment.model))
    components.track("task.kind", {})
    return components


@pytest.mark.parametrize("saved", [PATH, {PATH: []}], ids=["cannot be stored", "is missing"])
def test_a_refusal_names_the_attribute_only_at_the_site(components, saved):
    with pytest.raises(BadInput, match="Mark") as refused:
        components.load_state_dict({"task.kind": saved})
    assert "Mark" not in shared_text(refused.value)


def test_a_warning_names_the_attribute_only_at_the_site(components, capsys):
    take_warnings()
    components.load_state_dict({"task.kind": PATH}, is_exact=False)
    (warning,) = take_warnings()
    assert "Mark" not in warning
    assert "Mark" in capsys.readouterr().err
