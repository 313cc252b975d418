"""The default costs follow the model and a real radio, and make no earlier file invalid."""

from copy import deepcopy
from math import fsum

import pytest
import torch

from hearsay import join
from hearsay.planning.plan import make_plan
from node.commands.describe import describe
from protocol.experiment.files.overrides import with_overrides
from protocol.link.access.rhythm import has_room
from tests.support.rehearsal import BY_HAND, NUM_VALUES, SMALL, rehearse


def by_default(*settings, table=SMALL):
    own = {key: value for key, value in table.items() if key not in BY_HAND}
    return with_overrides(deepcopy(own), settings, source="test")


def links_of(run):
    return [link for reports in run.reports.values() for report in reports for link in report.links.values()]


def test_short_computing_hardly_lengthens_a_run():
    usual, free = (rehearse(by_default(*more)) for more in ((), ("device.cycles_per_sample=0",)))
    computing_s = fsum(report.cost.compute_air_s for report in usual.reports[0])
    assert computing_s == pytest.approx(6 * 2 * 32 * (4 * 8 * 4 + 6 * 4 * 3) / 1e9, rel=0.2)
    assert usual.air_s(0) == pytest.approx(free.air_s(0) + computing_s, rel=1e-3)


def test_short_computing_hardly_lengthens_the_run_of_a_script():
    def script(_):
        model = torch.nn.Linear(4, 2)
        optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
        with join(model, optimiser) as peer:
            for _ in range(20):
                model(torch.ones(32, 4)).sum().backward()
                optimiser.step()
                peer.step()

    usual, free = (
        rehearse(by_default("training.loop=script", *more, table={"devices": 3}), script=script)
        for more in ((), ("device.cycles_per_sample=0",))
    )
    assert free.air_s(0) < usual.air_s(0) < 1.01 * free.air_s(0)


def test_digital_sender_draws_the_receive_power_beside_what_it_radiates():
    for link in links_of(rehearse(by_default("device.rx_power_w=0.2"))):
        assert link.tx_j == pytest.approx((0.2 + 0.01) * link.tx_air_s)


def test_analog_sender_pays_for_its_circuits_also_while_it_is_silent():
    analog = ("radio.kind=analog", "radio.analog.gain_threshold=1", "radio.side_information=free")
    usual, radiated = (
        links_of(rehearse(by_default(*analog, *more))) for more in ((), ("device.tx_circuit_power_w=0",))
    )
    assert any(link.tx_j == 0 for link in radiated)
    added_j = [one.tx_j - other.tx_j for one, other in zip(usual, radiated, strict=True)]
    assert added_j == pytest.approx([0.05 * NUM_VALUES / 2e6] * len(usual), rel=0.02)


@pytest.mark.parametrize("kind", ["gossip", "server"])
@pytest.mark.parametrize("radio", ["digital", "analog"])
def test_plan_agrees_with_the_ledger(radio, kind):
    experiment = by_default(f"radio.kind={radio}", f"aggregation.kind={kind}", "radio.fading=none")
    run, plan = rehearse(experiment), make_plan(experiment, describer=describe)
    assert plan.run.joules == pytest.approx(fsum(map(run.joules, range(4))), rel=0.03)


@pytest.mark.parametrize(
    ("settings", "sensing"),
    [
        ((), "power"),
        (("devices=4097", "radio.snr_db=20"), "graph"),
        (("radio.phy.kind=oqpsk", "radio.cast=unicast", "radio.contention.window_max=64"), "graph"),
    ],
)
def test_sensing_by_power_gives_way(settings, sensing):
    assert by_default("radio.access=csma", *settings, table={}).radio.sensing == sensing


@pytest.mark.parametrize(
    "setting",
    ["aggregation.overlap_steps=1", "radio.access=parallel", "radio.kind=ideal", "device.compute=measured"],
)
def test_grid_is_fitted_only_where_it_applies(setting):
    assert has_room(by_default())
    assert not has_room(by_default(setting))


def test_script_can_have_doppler_fading():
    assert by_default("training.loop=script", "radio.doppler_hz=3", table={}).radio.doppler_hz == 3


def test_defaults_without_effect_change_no_model():
    assert not by_default("task.kind=regression").scales_labels
