"""Data sets of users, as a function of theirs would return them."""

import pytest

from node.workloads.data.datasets import forget_data
from protocol.components.loader import load
from protocol.experiment.sections.learning import Data

SOURCE = """
def common():
    return common.datasets[0]

def local(device):
    return local.datasets[device]
"""


@pytest.fixture
def own(tmp_path):
    """Return a function that gives the settings for a common data set, or for one on each device."""
    (tmp_path / "mine.py").write_text(SOURCE)

    def settings(*datasets, **keys):
        kind = f"{tmp_path}/mine.py:{'local' if len(datasets) > 1 else 'common'}"
        load("data.kind", kind).datasets = datasets
        forget_data()
        return Data(kind=kind, min_samples_per_device=1, **keys)

    return settings
