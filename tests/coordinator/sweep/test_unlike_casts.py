"""A sweep says when its points do not send alike."""

import pytest

from coordinator.sweep.axes import Axis
from coordinator.sweep.grid import lay_out_grid

METHODS = Axis("method", ("dpsgd", "two_bits"))


@pytest.mark.parametrize(
    ("overrides", "axis", "is_told"),
    [
        ([], METHODS, True),
        (["radio.cast=unicast"], METHODS, False),
        (["method=two_bits"], Axis("seed", ("1", "2")), False),
    ],
)
def test_unlike_casts_get_a_warning(write, monkeypatch, overrides, axis, is_told):
    monkeypatch.setattr("coordinator.sweep.grid.note", (notes := []).append)
    lay_out_grid(write('graph.kind = "in_range"'), overrides, [axis])
    assert any("--set radio.cast=unicast" in note for note in notes) == is_told
