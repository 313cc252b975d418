"""Given packet losses, bit error rates and tables: the rates that runs measure, plans, and refusals."""

from itertools import permutations

import numpy as np
import pytest
from scipy.stats import binom

from coordinator.launch.describe import packet_error_tables
from coordinator.network.network import lay_out
from hearsay.planning.plan import _mean_loss, _planned_links
from protocol.errors import BadInput
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_file import dump, files_copied, load
from protocol.experiment.sections.radio import Radio
from protocol.link.channel import TransmissionKey, apply_channel
from protocol.radio.link_budget import mean_packet_loss
from protocol.wire.codecs.codec import Layout
from tests.support.rehearsal import rehearse, with_settings
from tests.support.server_runs import quadratic

PACKET_BITS = 8 * 64
TABLE = "snr_db,packet_loss,ber\n-5,1,0.2\n0,0.4,0.04\n10,0.1,0.001\n20,0,0\n"


def assert_binomial(count, total, probability):
    low, high = binom.interval(0.999, total, probability)
    assert low <= count <= high


def totals(kind, **radio):
    """Return the sums of the link counters in a run whose frames have 200 full packets."""
    experiment = quadratic(
        data={"num_features": 200 * 15},
        codec={"packet_bytes": PACKET_BITS // 8},
        aggregation={"kind": kind},
        radio={"kind": "digital", "snr": "none"} | radio,
    )
    reports = [report for own in rehearse(experiment).reports.values() for report in own]
    links = [link for report in reports for link in report.links.values()]
    names = ("packets_sent", "packets_resent", "packets_corrupted", "packets_lost", "bit_errors")
    return [sum(getattr(link, name) for link in links) for name in names]


@pytest.mark.parametrize("kind", ["gossip", "server"])
@pytest.mark.parametrize(
    ("radio", "loss"),
    [
        ({"packet_loss": 0.2}, 0.2),
        ({"ber": 1e-3}, 1 - (1 - 1e-3) ** PACKET_BITS),
        ({"packet_loss": 0.5, "arq": "selective_repeat", "max_attempts": 2, "cast": "unicast"}, 0.5),
    ],
)
def test_measured_rates_are_the_given_ones(kind, radio, loss):
    sent, resent, corrupted, lost, bit_errors = totals(kind, **radio)
    assert_binomial(corrupted, sent + resent, loss)
    assert_binomial(bit_errors, sent * PACKET_BITS, radio.get("ber", 0))
    after_attempts = loss ** radio.get("max_attempts", 1)
    if kind == "gossip":  # both ends count the packet that either of them has lost
        assert_binomial(lost // 2, sent // 2, 1 - (1 - after_attempts) ** 2)
    else:
        assert_binomial(lost, sent, after_attempts)


def test_attempts_and_gossip_steps_lose_packets_independently():
    layout = Layout("float32", 5000 * 15, PACKET_BITS // 8, checked=True)
    radio = Radio(snr="none", packet_loss=0.5)
    key = TransmissionKey(0, 0, 0, 0, modulation="qpsk")
    lost = [
        ~apply_channel(layout, radio, np.ones(1), one, seed=0, receiver=1).intact
        for one in (key, key._replace(attempt=1), key._replace(part=1))
    ]
    assert_binomial(np.all(lost, axis=0).sum(), 5000, 0.5**3)


def test_a_loss_of_zero_loses_nothing():
    assert totals("gossip", packet_loss=0.0)[2:] == [0, 0, 0]


def test_plan_gives_both_losses_and_no_snr(planned):
    plan = planned("radio.packet_loss=0.2")
    assert plan.packet_loss_mean == pytest.approx(0.2)
    assert plan.packet_loss_either_direction == pytest.approx(0.36)
    assert plan.theory.agreement.success_mean == pytest.approx(0.64)
    assert "36.00%" in str(plan)
    assert "SNR" not in str(plan)
    assert "SINR" not in str(plan)


def test_plan_of_a_server_gives_the_loss_after_retransmissions(planned):
    plan = planned("radio.packet_loss=0.5", "aggregation.kind=server", "radio.max_attempts=3")
    assert plan.packet_loss_after_attempts == pytest.approx(0.125)
    assert "12.50%" in str(plan)
    assert planned("radio.packet_loss=0.5", "aggregation.kind=server").packet_loss_after_attempts is None


@pytest.mark.parametrize("kind", ["tree", "auto"])
def test_schedules_have_no_snr(kind):
    radio = {"kind": "digital", "snr": "none", "packet_loss": 0.01}
    experiment = quadratic(aggregation={"kind": kind, "epoch_rounds": 2}, radio=radio)
    whole = rehearse(experiment, checkpoint_every=3)
    assert len(whole.scheduled) == 3
    assert not any(event.snrs_db or "SNR" in event.reason for event in whole.scheduled)
    assert rehearse(experiment, resumes=(whole, 3)).scheduled[-1] == whole.scheduled[-1]


QUALITIES = ["radio.packet_loss=0.2", "radio.ber=1e-5", "radio.snr_db=7"]


@pytest.mark.parametrize("override", QUALITIES)
@pytest.mark.parametrize("former", [*QUALITIES, "radio.path_loss_exponent=4"])
@pytest.mark.parametrize("is_stored", [False, True])
def test_an_override_replaces_the_quality_of_links(tmp_path, is_stored, former, override):
    file = tmp_path / "e.toml"
    file.write_text(former)
    if is_stored:
        file.write_text(dump(load(file)))
    wanted = with_overrides({}, [override], source="--set").radio
    assert load(file, [override]).radio == wanted
    assert load(file, swept=[override]).radio == wanted


def test_a_given_loss_replaces_the_shannon_rate_of_a_profile():
    table = {"radio": {"profile": "paper", "snr": "given"}}
    radio = with_overrides(table, ["radio.packet_loss=0.2"], source="--set").radio
    assert (radio.snr, radio.rate, radio.access) == ("none", "fixed", "parallel")


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        (
            ["radio.fading=rician"],
            "radio.fading has no effect with radio.snr = none, which radio.packet_loss",
        ),
        (["radio.snr_db=5"], "need different values of radio.snr"),
        (["radio.snr=geometry"], "radio.packet_loss has no effect with radio.snr = geometry"),
        (["radio.ber=1e-4"], "keep one of them"),
        (["radio.bad_packets=accept"], "set radio.ber instead"),
        (["radio.rate=adaptive"], "radio.rate = adaptive: needs SNRs"),
        (["radio.kind=analog"], "needs digital packets"),
        (["radio.packet_errors=errors.csv"], "radio.packet_errors has no effect"),
        (["policy.kind=best_channel"], "policy.kind = best_channel: needs SNRs"),
    ],
)
def test_void_settings_are_refused(settings, error):
    with pytest.raises(BadInput, match=error):
        with_overrides({}, ["radio.packet_loss=0.2", *settings], source="--set")


def test_a_bit_error_rate_that_destroys_all_packets_is_refused():
    with pytest.raises(BadInput, match=r"radio\.ber = 0\.1: every packet of [\d,]+ bits has errors"):
        lay_out(with_overrides({}, ["radio.ber=0.1"], source="--set"))


@pytest.fixture
def with_table(tmp_path):
    """Return a function that loads an experiment beside a table, and returns both."""

    def read(text, *settings):
        (tmp_path / "errors.csv").write_text(text)
        (tmp_path / "e.toml").write_text('radio = { packet_errors = "errors.csv" }')
        experiment = load(tmp_path / "e.toml", settings)
        return experiment, packet_error_tables(experiment)[0]

    return read


@pytest.mark.parametrize(
    "text",
    [
        TABLE,
        "snr_db,packet_loss\n-5,1\n0,0.4\n10,0.1\n20,0\n25,0\n30,0\n",
        "Module X\nSNR (dB);PER (%)\n20;0\n10;10\n0;40,0\n-5;100\n",
        "Eb/N0\tEs/N0\tFER\n-2\t-5\t100%\n3\t0\t4e-1\n13\t10\t.1\n23\t20\t0\n",
    ],
)
def test_spellings_of_a_table(with_table, text):
    _, table = with_table(text)
    assert table.snr_db == (-5, 0, 10, 20)
    assert table.packet_loss == (1, 0.4, 0.1, 0)


def test_a_table_gives_the_loss_and_the_bit_errors(with_table, tmp_path):
    experiment, table = with_table(TABLE, "radio.bad_packets=accept")
    assert files_copied(experiment) == {"radio.packet_errors": tmp_path / "errors.csv"}
    # Halfway between two rows, the loss is their geometric mean.
    assert mean_packet_loss(Radio(fading="none"), 5.0, PACKET_BITS, table=table) == pytest.approx(0.2)
    layout = Layout("float32", 5000 * 15, PACKET_BITS // 8, checked=True)
    key = TransmissionKey(0, 0, 0, 0, modulation="qpsk")
    reception = apply_channel(layout, experiment.radio, np.ones(1), key, seed=0, receiver=1, table=table)
    assert_binomial(reception.num_corrupted, 5000, 0.4)
    assert_binomial(reception.bit_errors, reception.num_corrupted * PACKET_BITS, 0.04 / 0.4)
    assert sum(len(one.packets) for one in reception.bad) == reception.num_corrupted


def test_a_table_replaces_the_curve_of_a_real_radio(with_table):
    experiment, table = with_table(TABLE, "radio.profile=ble", "radio.snr_db=0", "radio.fading=none")
    assert lay_out(experiment, (table,)).graph.edges[0, 1]["packet_loss"][0] == pytest.approx(0.4)


@pytest.mark.parametrize(
    ("snr_db", "said"), [(-1, "below the table's lowest"), (0, ""), (10, ""), (11, "above")]
)
def test_links_outside_a_table_cause_a_warning(with_table, snr_db, said):
    settings = f"radio.snr_db={snr_db}", "radio.fading=none", "radio.bad_packets=accept"
    experiment, table = with_table("snr_db,packet_loss,ber\n0,0.4,0.1\n10,0.1,0.01", *settings)
    warnings = [one for one in lay_out(experiment, (table,)).warnings(experiment) if "packet_errors" in one]
    assert [said in one for one in warnings] == [True] * bool(said)


@pytest.mark.parametrize(
    ("text", "setting", "error"),
    [
        ("snr_db,per\n0,0.5\n1,0.6", "seed=1", "line 3: packet_loss is 0.6 at 1 dB, but 0.5 at 0 dB"),
        ("snr_db,per\n0,50\n1,6", "seed=1", "line 2: packet_loss is 50; expected 0 to 1"),
        ("snr_db,per\n0,0.5\n0,0.4", "seed=1", "line 3: repeats the 0 dB of line 2"),
        ("snr_db,per\n0,0.5\n1,n/a", "seed=1", "line 3: packet_loss is 'n/a'"),
        ("snr_db,per\n0,0,5\n1,0,4", "seed=1", "line 2: has 3 cells; expected 2"),
        ("0,0.5\n1,0.4\n2,0", "seed=1", "line 1: .* expected the header"),
        ("Eb/N0,per\n0,0.5\n1,0.4", "seed=1", "line 1: has Eb/N0"),
        ("snr_db,per,ber\n0,0.1,0.5\n1,0,0", "seed=1", "line 2: ber is 0.5 at a packet loss of 0.1"),
        ("snr_db,per\n0,0.5\n1,0.4", "radio.bad_packets=accept", "has no bit error rates"),
        (TABLE, "radio.rate=adaptive", "needs one modulation and code"),
        (TABLE, "radio.packet_errors=siona", "expected a file such as errors.csv, or 'formula' or 'sionna'"),
    ],
)
def test_bad_tables_are_refused(with_table, text, setting, error):
    with pytest.raises(BadInput, match=error):
        with_table(text, setting)


LOSSES = np.array([[0, 0.1, 0.5], [0.0, 0, 0.3], [0.7, 1.0, 0]])


def with_loss_file(tmp_path, *settings, losses=LOSSES):
    np.savetxt(tmp_path / "losses.csv", losses, delimiter=",")
    file = f"radio.packet_loss={tmp_path / 'losses.csv'}"
    return with_settings(file, "devices=3", "rounds=3", "model.hidden=[200]", *settings)


@pytest.mark.parametrize(
    "setting",
    [
        "radio.symmetric=false",
        "aggregation.kind=server",
        "aggregation.staleness_rounds=1",
        "aggregation.final_average=true",
    ],
)
def test_each_link_has_the_loss_of_its_cell(tmp_path, setting):
    experiment = with_loss_file(tmp_path, setting)
    assert files_copied(experiment) == {"radio.packet_loss": tmp_path / "losses.csv"}
    run = rehearse(experiment)
    assert run.total("packets_corrupted") > 300
    for a, b in permutations(range(3), 2):
        packets = run.total("packets_sent", a, b) + run.total("packets_resent", a, b)
        if "staleness" in setting:  # the last frames are not read
            packets = packets // 3 * run.total("attempts", b, a)
        assert_binomial(run.total("packets_corrupted", b, a), packets, LOSSES[a, b])


def test_a_tree_avoids_the_lossy_link(tmp_path):
    losses = [[0, 0.9, 0.1], [0.9, 0, 0.1], [0.1, 0.1, 0]]
    settings = "aggregation.kind=tree", "radio.arq=selective_repeat"
    run = rehearse(with_loss_file(tmp_path, *settings, losses=losses))
    assert run.total("packets_sent", 0, 1) == 0 < run.total("packets_sent", 0, 2)


@pytest.mark.parametrize(
    ("losses", "error"),
    [
        (100 * LOSSES, "from 0 to 1 has 10; expected a probability"),
        (np.nan * LOSSES, "has no number"),
        (LOSSES[:2], "expected 3 of 3; write losses like 0.1, and nan"),
        (np.ones((3, 3)), "no link can deliver"),
    ],
)
def test_a_bad_file_of_losses_is_refused(tmp_path, losses, error):
    with pytest.raises(BadInput, match=error):
        lay_out(with_loss_file(tmp_path, losses=losses))


@pytest.mark.parametrize("is_by_link", [False, True])
def test_a_message_arrives_whole_or_not_at_all(tmp_path, is_by_link):
    settings = ["radio.loss_unit=message", "aggregation.kind=server", "codec.kind=int8", "rounds=30"]
    settings += ["radio.packet_loss=0.3"] * (not is_by_link)
    run = rehearse(with_loss_file(tmp_path, *settings, losses=np.full((3, 3), 0.3)))
    lost = [link.packets_lost for own in run.reports.values() for one in own for link in one.links.values()]
    assert set(lost) == {0, run.reports[1][0].links[0].packets_sent}
    assert_binomial(np.count_nonzero(lost), len(lost), 0.3)


def test_a_packet_for_a_whole_model_names_the_remedy():
    with pytest.raises(BadInput, match='loss_unit = "message"'):
        with_settings("codec.packet_bytes=130000")


def test_an_ideal_downlink_needs_no_cells_and_is_in_no_mean(tmp_path):
    settings = "aggregation.kind=server", "aggregation.downlink=ideal"
    losses = np.full((3, 3), np.nan)
    losses[1:, 0] = 0.1, 0.5
    experiment = with_loss_file(tmp_path, *settings, losses=losses)
    assert _mean_loss(experiment, [*_planned_links(experiment, lay_out(experiment))]) == pytest.approx(0.3)
    with pytest.raises(BadInput, match="put the uplinks in the first column"):
        lay_out(with_loss_file(tmp_path, *settings, losses=losses.T))
