"""Settings of compressed updates with a server or a tree: what is refused, implied and warned about."""

import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides

SERVER, TREE = {"kind": "server"}, {"kind": "tree"}
DILOCO = TREE | {"correction": "outer", "outer_nesterov": True, "outer_momentum": 0.9}


def load(codec, aggregation, **sections):
    table = {"devices": 4, "codec": {"kind": codec}, "aggregation": aggregation} | sections
    return with_overrides(table, (), source="f")


@pytest.mark.parametrize(
    ("codec", "aggregation", "expected"),
    [
        ("rotated", DILOCO, None),
        ("rotated", SERVER | {"participation": 0.25}, None),
        ("rotated", SERVER | {"correction": "outer", "outer_momentum": 0.9, "outer_rate": 1.0}, "above 0.38"),
        ("top_k", SERVER | {"step": 0.6}, None),
        ("top_k", SERVER | {"step": 0.6, "participation": 0.5}, "above 0.3 "),
        ("top_k", SERVER | {"step": 0.6, "rule": "median"}, "aggregation.rule = median"),
        ("top_k", DILOCO, "above 0.086"),
        ("random_k", TREE, "above 0.15"),
    ],
)
def test_long_steps_run_with_a_warning(codec, aggregation, expected):
    experiment = load(codec, aggregation)
    warnings = [line for line in lay_out(experiment).warnings(experiment) if "codec.kind" in line]
    assert [expected in line for line in warnings] == [True] * bool(expected)


@pytest.mark.parametrize(
    "aggregation", [{"kind": "ring"}, {"kind": "auto"}, SERVER | {"correction": "scaffold"}]
)
def test_exchanges_without_memories_are_refused(aggregation):
    with pytest.raises(BadInput, match=r"codec.kind = rotated: .*not implemented"):
        load("rotated", aggregation)


def test_a_server_sends_each_client_its_own_frame():
    assert load("rotated", SERVER).radio.cast == "unicast"
    with pytest.raises(BadInput, match=r"set radio\.cast = unicast"):
        load("rotated", SERVER, radio={"cast": "broadcast"})
