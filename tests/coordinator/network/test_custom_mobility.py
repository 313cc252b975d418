"""A custom function as `mobility.kind`: its positions decide links and SNRs."""

import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from tests.support.rehearsal import rehearse, with_settings

WALK = """
def walk(num_devices, rng, speed_m_s=1.0):
    positions_m = np.column_stack([10.0 * np.arange(num_devices), np.zeros(num_devices)])
    while True:
        yield positions_m
        positions_m[-1, 0] += speed_m_s
"""


@pytest.fixture
def moving(tmp_path):
    def experiment(body, *settings):
        (tmp_path / "own.py").write_text(f"import numpy as np\n{body}")
        return with_settings(f"mobility.kind={tmp_path}/own.py:walk", "rounds=4", *settings)

    return experiment


def test_links_follow_a_generator(moving):
    run = rehearse(moving(WALK, "graph.range_m=15", "mobility.speed_m_s=2"))
    assert [sorted(report.links) for report in run.reports[3]] == [[2], [2], [2], []]
    assert run.starts[3].position_m == (30, 0)


def test_losses_follow_an_array_with_heights(moving):
    body = "def walk():\n    return [[(k, 0, 5000 * (k == 3 and t > 1)) for k in range(4)] for t in range(9)]"
    run = rehearse(moving(body, "radio.fading=none"))
    assert [bool(report.links[3].packets_corrupted) for report in run.reports[0]] == [
        False,
        False,
        True,
        True,
    ]


@pytest.mark.parametrize(
    ("returned", "error"),
    [
        ("np.zeros((3, 4, 2))", "3 of 4 rounds"),
        ("None", "0 of 4 rounds"),
        ("np.zeros((4, 2))", r"round 0: .* shape \(4, 2\)"),
        ("np.full((4, 4, 2), np.nan)", "finite"),
        ("np.random.rand(4, 4, 2)", "parameter rng"),
        ("(1 / (2 - t) * np.ones((4, 2)) for t in range(4))", "ZeroDivisionError"),
    ],
)
def test_refusals(moving, returned, error):
    with pytest.raises(BadInput, match=error):
        lay_out(moving(f"def walk():\n    return {returned}", "graph.range_m=15"))
