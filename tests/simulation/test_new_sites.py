"""A run of three sites starts from a run of two, whose models stayed at the sites."""

import pytest
from safetensors.numpy import load_file

from tests.simulation.consecutive import run_sites
from tests.simulation.plan import Fault
from tests.support.sites import write_sites

pytestmark = pytest.mark.long
TWO_BITS = "method=two_bits"


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    file = write_sites(tmp_path_factory.mktemp("new-sites"))
    file.write_text(file.read_text() + 'graph.kind = "complete"')
    run_sites(file, "first", "devices=2", "rounds=4", TWO_BITS)
    return file


def run_next(file, name, *settings, faults=()):
    earlier = f"model.start_from={file.parent}/first", f"data.schema_from={file.parent}/first/data.json"
    return run_sites(file, name, *earlier, *settings, faults=faults)


def test_a_new_site_takes_the_model_of_a_neighbour(file):
    """Nothing is mixed in the first round, so only the donor can explain the model."""
    run_next(file, "taken", TWO_BITS, "rounds=1", "training.learning_rate=1e-9")
    old, new = (load_file(file.parent / f"model-{d}/device-{d}.safetensors") for d in (0, 2))
    for name in old:
        assert new[name] == pytest.approx(old[name], abs=1e-6)


def test_a_new_site_learns_with_the_others(file):
    summary = run_next(file, "together", TWO_BITS)
    assert (summary.valid, summary.reach.devices, summary.reach.warnings) == (True, (3, 3, 3), ())
    assert "did not arrive" not in str(summary.warnings)


def test_a_reserved_place_is_not_blamed_while_memories_settle(file):
    settings, absent = (TWO_BITS, "runtime.start_devices=2"), (Fault("late", 2, 99),)
    warnings = str(run_next(file, "short", *settings, "rounds=6", faults=absent).reach.warnings)
    assert "on link 0-1; devices that begin with different models" in warnings
    assert run_next(file, "longer", *settings, "rounds=7", faults=absent).reach.devices[:2] == (2, 2)
