"""A warning about links that have delivered nothing has a remedy for each of their impairments."""

import re

import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from tests.support.policies import POLICIES
from tests.support.reach import warnings_of
from tests.support.rehearsal import with_settings

CROWD = ["devices=9", "seed=2", "rounds=12", "graph.area_m=30", "radio.fading=none"]
SHARING = ["radio.interference=add", "radio.modulation=shannon", "radio.spectral_efficiency=0.3"]


@pytest.mark.parametrize(
    ("settings", "causes"),
    [
        (["radio.tx_power_dbm=-25", "radio.interference=none"], {"noise"}),
        (SHARING, {"noise", "interference"}),
        (["radio.access=aloha", "radio.contention.send_probability=0.95"], {"noise", "collisions"}),
    ],
)
def test_the_impairments_are_named(settings, causes):
    assert set(re.findall(r"against (\w+),", warnings_of(with_settings(*CROWD, *settings)))) == causes


def test_the_power_of_a_policy_is_named():
    settings = f"policy.kind={POLICIES}:fixed", "policy.tx_power_dbm=-50"
    assert "lower power that the policy chooses" in warnings_of(with_settings(*CROWD, *settings))


def test_a_network_without_any_link_names_its_cause():
    settings = [*CROWD, *SHARING, "radio.spectral_efficiency=8"]
    with pytest.raises(BadInput, match=r"interference causes that; set radio.interference = avoid$"):
        lay_out(with_settings(*settings))
    with pytest.raises(BadInput, match=r"its capacity; raise radio.tx_power_dbm"):
        lay_out(with_settings(*settings, "radio.tx_power_dbm=-50"))
    assert lay_out(with_settings(*settings, "policy.kind=random")).interference  # it may silence the others
