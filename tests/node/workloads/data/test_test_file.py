"""Test sets in files of their own, beside the data of each device."""

import pytest

from node.workloads.data.datasets import forget_data
from protocol.data.schema import agree
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from tests.support.data import opened, share
from tests.support.sites import write_table


def settings(folder, test_file):
    for device in range(2):
        write_table(folder / f"site-{device}.csv", 40, seed=device)
        write_table(folder / f"test-{device}.csv", 10 + device, seed=5)
    file = str(folder / "site-{device}.csv")
    return Data(kind="table", file=file, test_file=str(folder / test_file), label="crop")


@pytest.mark.parametrize(("name", "sizes"), [("test-{device}.csv", [10, 11]), ("test-0.csv", [10, 10])])
def test_local_or_common(tmp_path, name, sizes):
    data = settings(tmp_path, name)
    assert [len(share(data, device, 2).test) for device in range(2)] == sizes


def test_copies_of_a_common_file_are_compared(tmp_path):
    data = settings(tmp_path, "test-0.csv")
    here = opened(data, 0, 2)[0].summary
    write_table(tmp_path / "test-0.csv", 10, seed=6)
    forget_data()
    with pytest.raises(BadInput, match="devices 0 and 1 have different data"):
        agree([here, opened(data, 1, 2)[0].summary], data)
