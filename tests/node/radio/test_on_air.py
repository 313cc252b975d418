"""Results of what happened on the air: SINRs, transmitted bytes, and the numbers that components log."""

import json

import numpy as np
import pytest
import torch
from pandas.testing import assert_frame_equal

import hearsay
from coordinator.results.history import frames
from coordinator.results.history.history import history
from coordinator.results.log.totals import DeviceTotals
from coordinator.results.summary.summary import summarise
from hearsay.sweeps.analysis.curves import read_curves
from hearsay.sweeps.analysis.frames import read_frames
from protocol.errors import BadInput
from protocol.wire.messages.from_device import Report
from tests.node.radio.test_round_channel import CAPACITY, CROWD, NOISE_W, POLICY, received_w
from tests.support.policies import POLICIES
from tests.support.reach import events_of
from tests.support.rehearsal import NUM_VALUES, SMALL, rehearse, with_settings

FRAME_BYTES = 4 * (NUM_VALUES + 4)
PAPER = ["radio.profile=paper", "radio.snr_db=10", "radio.fading=none"]
SERVER = ["aggregation.kind=server", "aggregation.server_trains=false"]
FREE_DOWNLINK = [*SERVER, "aggregation.downlink=ideal"]
LOGGING = [f"radio.channel={__name__}:jammed", f"aggregation.method={__name__}:Logging"]


def jammed(state, name="jammer_w"):
    state.log(**{name: state.round + 0.5})
    return hearsay.LinkQuality(sinr_db=np.arange(state.num_devices) + state.round)


def free_from_first(state):
    return hearsay.LinkQuality(sinr_db=np.where(np.arange(state.num_devices), 10, np.inf))


def logs_a_vector(state):
    state.log(power_w=state.tx_power_w)


def names_its_values_alike(state):
    return hearsay.Decision(values={"sinr_db": 77, "tx_bytes": 88, "method_loss": 99, "extra_j": 11})


class Logging(hearsay.Method):
    """Mixes, and logs a value of its own and one whose name is taken."""

    def update_(self, x, answers, step):
        step.log(threshold=torch.tensor(step.device + step.number / 2), loss=-1)
        answers.mix_(x, step.size)


def history_of(*settings):
    experiment = with_settings(*settings)
    return history(events_of(experiment, rehearse(experiment)))


def test_the_sinr_under_interference_follows_from_positions_and_powers():
    experiment = with_settings(*CAPACITY, *CROWD, "radio.access=tdma", *POLICY, "rounds=1")
    run = rehearse(experiment)
    slots = np.array(run.starts[0].slots)
    powers_w = received_w(run, 0)
    links = frames.links(history(events_of(experiment, run))).query("packets_sent > 0")
    for link in links.itertuples():
        others = (slots == slots[link.sender]) & (np.arange(9) != link.sender)
        sinr = powers_w[link.sender, link.receiver] / (NOISE_W + others @ powers_w[:, link.receiver])
        assert link.sinr_db == pytest.approx(10 * np.log10(sinr))
    assert (links.sinr_db - links.mean_sinr_db).abs().max() > 1


@pytest.mark.parametrize("more", [[], ["aggregation.staleness_rounds=1"], ["aggregation.kind=tree"]], ids=str)
def test_without_fading_each_link_has_its_planned_sinr(more):
    links = frames.links(history_of("radio.fading=none", *more)).query("packets_sent > 0")
    assert links.sinr_db.tolist() == pytest.approx(links.mean_sinr_db.tolist())


def test_rows_have_the_sinr_of_their_sender_and_links_the_linear_mean():
    run = history_of(*PAPER, *LOGGING, *FREE_DOWNLINK)
    rounds = frames.rounds(run)
    clients = rounds.query("device > 0")
    assert clients.sinr_db.tolist() == pytest.approx((clients.device + clients["round"]).tolist())
    assert rounds.query("device == 0").sinr_db.isna().all()
    found = frames.links(run).set_index(["sender", "receiver"]).sinr_db
    assert found[1, 0] == pytest.approx(10 * np.log10(np.mean(10 ** (np.arange(1, 7) / 10))))


@pytest.mark.parametrize("setting", ["radio.kind=ideal", "radio.packet_loss=0.1", "radio.kind=analog"])
def test_links_without_a_digital_sinr_have_none(setting):
    run = history_of(setting)
    assert frames.links(run).sinr_db.isna().all()
    assert frames.rounds(run).sinr_db.isna().all()
    assert frames.devices(run).tx_bytes.isna().all() == ("analog" in setting)


@pytest.mark.parametrize(
    ("settings", "frames_per_round"),
    [
        (PAPER, [1, 1, 1, 1]),
        ([*PAPER, "radio.cast=unicast"], [2, 2, 2, 2]),
        ([*PAPER, "aggregation.staleness_rounds=1"], [1, 1, 1, 1]),
        ([*PAPER, *FREE_DOWNLINK], [0, 1, 1, 1]),
        ([*PAPER, f"radio.channel={__name__}:free_from_first"], [0, 1, 1, 1]),
        ([*PAPER, f"policy.kind={POLICIES}:fixed", "policy.silent=[2]"], [1, 1, 0, 1]),
        (["radio.kind=ideal"], [NUM_VALUES / (NUM_VALUES + 4)] * 4),
        (["radio.kind=ideal", *FREE_DOWNLINK], [0, *[NUM_VALUES / (NUM_VALUES + 4)] * 3]),
    ],
    ids=str,
)
def test_transmitted_bytes_count_a_broadcast_once_and_nothing_that_is_free(settings, frames_per_round):
    found = frames.devices(history_of(*settings)).tx_bytes
    assert found.tolist() == pytest.approx([6 * FRAME_BYTES * one for one in frames_per_round])


@pytest.mark.parametrize(
    "settings",
    [
        ["radio.arq=selective_repeat"],
        ["aggregation.final_average=true"],
        ["aggregation.kind=tree"],
        [f"policy.kind={POLICIES}:fixed", "policy.bits=8"],
        ["codec.kind=int8", *SERVER],
    ],
    ids=str,
)
def test_transmitted_bytes_fill_the_airtime_at_a_fixed_rate(settings):
    radio = ["radio.side_information=free", "radio.snr_db=9", "radio.fading=none", "radio.cast=unicast"]
    run = history_of(*radio, *settings)
    assert frames.rounds(run).tx_bytes.sum() == pytest.approx(
        2e6 * frames.links(run).tx_air_s.sum() / 8, rel=0.01
    )


def test_packets_that_collide_are_counted_again():
    run = history_of("radio.access=aloha", "radio.cast=unicast", "radio.snr_db=30")
    assert frames.devices(run).tx_bytes.sum() > 1.05 * 6 * 8 * FRAME_BYTES


@pytest.mark.parametrize("more", [["graph.kind=complete"], SERVER], ids=["gossip", "server"])
def test_no_table_depends_on_the_order_in_which_the_devices_report(more):
    experiment = with_settings("rounds=20", *more)
    events = events_of(experiment, rehearse(experiment))
    reports = [one for one in events if isinstance(one, Report)]
    reordered = iter(sorted(reports, key=lambda one: (one.round, -one.device)))
    other = [next(reordered) if isinstance(one, Report) else one for one in events]
    for table in (frames.rounds, frames.devices, frames.links):
        assert_frame_equal(table(history(events)), table(history(other)), check_exact=True)


def test_rounds_of_release_08_lack_them(tmp_path):
    experiment = with_settings(*PAPER)
    events = events_of(experiment, rehearse(experiment))
    for place, event in enumerate(events):
        if isinstance(event, Report) and event.round < 2:
            stored = json.loads(event.model_dump_json())
            del stored["cost"]["tx_bytes"]
            for link in stored["links"].values():
                del link["sinr_sum"], link["num_sinrs"]
            events[place] = Report.model_validate(stored)
    run = history(events)
    rounds = frames.rounds(run)
    for column in ("tx_bytes", "sinr_db"):
        assert rounds[column].isna().tolist() == (rounds["round"] < 2).tolist()
    assert frames.devices(run).tx_bytes.isna().all()
    assert frames.links(run).sinr_db.isna().all()
    assert summarise(run, experiment, [], tmp_path).tx_bytes is None
    totals = DeviceTotals()
    totals.extend(DeviceTotals(num_rounds=5))
    assert totals.tx_bytes is None


@pytest.mark.parametrize(
    "more",
    [
        ["aggregation.gossip_steps=2"],
        ["graph.kind=random_pairs", "aggregation.gossip_steps=2"],
        [*FREE_DOWNLINK, "budget.joules=[inf, 0, 1, 1]", "budget.harvest_joules=0"],
    ],
    ids=str,
)
def test_logged_numbers_appear_once_in_each_round(more):
    table = frames.rounds(history_of(*PAPER, *LOGGING, *more))
    assert table.jammer_w.dropna().tolist() == [k + 0.5 for k in range(6)]
    logged = table.dropna(subset="threshold")
    is_gossip = FREE_DOWNLINK[0] not in more
    assert len(logged) == (24 if is_gossip else 6)
    assert (logged.threshold == logged.device + 0.25 * is_gossip).all()
    assert (logged.method_loss == -1).all()
    assert table.loss.min() > 0


def test_no_new_column_takes_the_name_of_another():
    policy = f"policy.kind={__name__}:names_its_values_alike"
    row = frames.rounds(history_of(*PAPER, *LOGGING, policy, "radio.name=round")).iloc[1]
    assert (row.sinr_db, row.tx_bytes, row.method_loss, row.extra_j) == (77, 88, 99, 11)
    assert (row.radio_sinr_db, row.radio_tx_bytes) == pytest.approx((1, FRAME_BYTES))
    assert (row.method_method_loss, row["round"], row.channel_round) == (-1, 1, 1.5)


def test_an_infinite_sinr_is_left_out_at_any_rate():
    links = frames.links(history_of(f"radio.channel={__name__}:free_from_first")).query("packets_sent > 0")
    assert links.sinr_db.fillna(0).tolist() == pytest.approx([10 * bool(one) for one in links.sender])


def test_asynchronous_rounds_have_no_sinr_of_their_own():
    assert frames.rounds(history_of("aggregation.staleness_rounds=1")).sinr_db.isna().all()


def names_values_like_columns(state):
    values = {"run": 3, "seed": 77, "sinr_db": state.round}
    return hearsay.Decision(sends=state.round < 3, values=values)


def test_tables_give_means_over_rounds_and_keep_the_values_of_a_policy(tmp_path):
    settings = {
        "rounds": 4,
        "radio.profile": "paper",
        "radio.snr_db": 10,
        "radio.fading": "none",
        "policy.kind": names_values_like_columns,
        "transport.kind": "memory",
    }
    runs = [
        hearsay.run(SMALL, settings | {"seed": seed}, out=tmp_path / str(seed), progress=False)
        for seed in (0, 1)
    ]
    folders = [run.folder for run in runs]
    expected = {"sinr_db": 3, "radio_sinr_db": 10, "tx_bytes": 0.75 * runs[0].rounds.tx_bytes.max()}
    for column, mean in expected.items():
        found = read_curves(folders, x="", y=column, band="seed")
        assert found.curves[0].mean == pytest.approx([mean])
        assert ("end of each run" in found.result) == (column == "sinr_db")
    exported = read_frames(folders).rounds
    assert (set(exported.seed), set(exported.logged_seed), set(exported.logged_run)) == ({0, 1}, {77}, {3})


def test_only_numbers_can_be_logged():
    with pytest.raises(BadInput, match=r"round 0: .*state\.log got a ndarray as power_w; expected a float"):
        rehearse(with_settings(f"radio.channel={__name__}:logs_a_vector"))
