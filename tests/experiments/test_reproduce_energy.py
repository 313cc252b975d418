"""The energy of one aggregation under the assumptions of papers, against Shannon's formula."""

import numpy as np
import pytest
from scipy.sparse.csgraph import minimum_spanning_tree

from coordinator.network.network import lay_out
from coordinator.schedule.epochs import Epochs
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from hearsay.papers.comparison import experiment_file
from hearsay.papers.comparisons.p1.energy import SPANNING, STABLE, UNSTABLE, aggregation_energy
from protocol.link.channel import frame_layout
from tests.support.fake_runs import experiments_of

NUM_PACKETS = 10


def planned(assumptions):
    """Return the plan of the spanning tree's arm, and the energy of each link at its mean SNR."""
    comparison = aggregation_energy(
        experiment_file("p1-energy"), {"devices": 5}, seeds=(1,), assumptions=assumptions
    )
    experiment = experiments_of(comparison)[SPANNING, 1]
    inputs = CostInputs(experiment, frame_layout(experiment, 127 * NUM_PACKETS), lay_out(experiment))
    rates = 1e6 * np.log2(1 + 10 ** (inputs.mean_matrix() / 10))
    np.fill_diagonal(rates, np.inf)
    num_bits = 8 * 512 * NUM_PACKETS  # a packet holds 127 values and its checksum
    return Epochs(experiment, inputs.network, inputs).first(), 0.1 * num_bits / rates


def test_stable_tree_costs_two_transmissions_on_each_link_of_the_minimum_spanning_tree():
    plan, links_j = planned(STABLE)
    assert plan.cost.total_j == pytest.approx(2 * minimum_spanning_tree(links_j).sum())


def test_unstable_tree_is_planned_without_the_fades_and_pays_only_for_sending():
    plan, links_j = planned(UNSTABLE)
    assert "planned for mean SNRs" in plan.choice.reason
    assert plan.cost.total_j == pytest.approx(plan.cost.total_tx_j)
    assert plan.cost.total_j > 2 * minimum_spanning_tree(links_j).sum()  # Jensen's inequality
