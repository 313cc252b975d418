"""Runs over traces."""

import json
import shutil
from hashlib import sha256

import numpy as np
import pytest

from coordinator.launch.resources.memory import require_memory_for_trace
from coordinator.network.network import lay_out
from coordinator.network.traces.measured import measured_of
from coordinator.network.traces.text.names import numbering
from coordinator.results.folder.trace_record import keep_trace_record
from coordinator.schedule.pricing.cost_from_snr import CostInputs
from coordinator.schedule.radio_warnings import radio_warnings
from hearsay.planning.plan import make_plan
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.link.channel import frame_layout
from protocol.wire.node_calls import Description
from tests.support.rehearsal import rehearse
from tests.support.runs import SMALL, parameters
from tests.support.traces import CONTACTS, LINKS, POSITIONS, ROAD, fcd_xml, traced


def test_each_round_loses_what_the_trace_says(tmp_path):
    """Packets of any size arrive with the ratio of their direction and round."""
    text = "t,src,dst,pdr\n0,a,b,1\n0,b,a,0.25\n120,a,b,0\n180,a,b,0.9\n"
    model = {"kind": "mlp", "hidden": [64]}
    run = rehearse(
        traced(tmp_path, "links", text, devices=2, rounds=4, model=model, codec={"packet_bytes": 16})
    )
    sent = run.reports[0][0].links[1].packets_sent
    for receiver, ratios in ((1, np.array([1, 1, 0, 0.9])), (0, np.full(4, 0.25))):
        arrived = [sent - report.links[1 - receiver].packets_corrupted for report in run.reports[receiver]]
        assert (abs(arrived - sent * ratios) <= 4 * np.sqrt(sent * ratios * (1 - ratios))).all()


def heard(run, device):
    """Return the devices of which packets arrived in each round."""
    return [
        [
            other
            for other, link in sorted(report.links.items())
            if link.attempts and not link.packets_corrupted
        ]
        for report in run.reports[device]
    ]


def test_devices_exchange_when_they_meet(tmp_path):
    run = rehearse(traced(tmp_path, "contacts", CONTACTS, rounds=4, radio={"fading": "none"}))
    assert heard(run, 2) == [[1], [1], [], [0]]
    assert not run.reports[2][2].links


@pytest.mark.parametrize(
    ("graph", "later"), [({"range_m": 30}, []), ({"radius_m": 21}, [0])], ids=["in range", "fixed"]
)
def test_links_follow_the_positions(tmp_path, graph, later):
    run = rehearse(traced(tmp_path, "positions", POSITIONS, rounds=4, graph=graph, radio={"fading": "none"}))
    assert run.starts[2].position_m == (0, 20)
    assert heard(run, 2) == [later or [0, 1]] * 2 + [[]] * 2
    assert list(run.reports[2][3].links) == later


@pytest.mark.parametrize(
    "overrides",
    [
        ["graph.range_m=30"],
        ["graph.kind=complete", "trace.presence=recorded", "method=two_bits", "codec.packet_bytes=100"],
    ],
    ids=["in range", "fixed"],
)
def test_vehicles_exchange_only_while_they_are_on_the_road(tmp_path, overrides):
    run = rehearse(traced(tmp_path, "positions", fcd_xml(ROAD), rounds=4, overrides=overrides))
    assert [sorted(report.links) for report in run.reports[0]] == [[], [1], [1, 2], []]
    assert [sorted(report.links) for report in run.reports[2]] == [[], [], [0, 1], [1]]


@pytest.mark.parametrize(
    "text",
    [
        "#3D\n0 0 0 0\n0 5 0 0\n0 0 5 0 60 0 5 0 120 0 5 2000 180 0 5 2000\n",
        "time,id,x,y,altitude\n0,0,0,0,0\n0,1,5,0,0\n0,2,0,5,0\n60,2,0,5,0\n120,2,0,5,2000\n180,2,0,5,2000\n",
    ],
    ids=["bonnmotion", "table"],
)
def test_heights_count_for_the_path_loss(tmp_path, text):
    run = rehearse(traced(tmp_path, "positions", text, rounds=4, radio={"fading": "none"}))
    assert heard(run, 2) == [[0, 1]] * 2 + [[]] * 2


def test_heights_count_for_distances(tmp_path):
    experiment = traced(tmp_path, "positions", "device,x,y,z\n0,0,0,120\n1,5,0,0\n2,0,40,0\n")
    assert lay_out(experiment).graph.edges[0, 1]["distance_m"] == pytest.approx(np.hypot(5, 120))


@pytest.mark.parametrize(
    ("rows", "bandwidth_hz", "share"),
    [
        ("0,20,a,b\n60,61,b,c\n", 1e3, "50"),
        ("0,20,a,b\n60,61,b,c\n", 1e6, None),
        ("0,20,a,b\n60,61,b,c\n61,80,b,c\n", 1e3, None),
        ("0,120,a,b\n0,120,b,c\n", 15.0, "100"),
    ],
    ids=["one is short", "fast radio", "rows that touch", "a frame in each round"],
)
def test_a_run_warns_of_contacts_that_are_shorter_than_their_frames(tmp_path, rows, bandwidth_hz, share):
    """A frame has 2,500 bits with its headers, and a symbol has two."""
    radio = {"bandwidth_hz": bandwidth_hz}
    experiment = traced(tmp_path, "contacts", "start,end,i,j\n" + rows, rounds=2, radio=radio)
    inputs = CostInputs(experiment, frame_layout(experiment, 59), lay_out(experiment))
    found = [one.split(" % of the contacts are shorter")[0] for one in radio_warnings(inputs.whole.grid)]
    assert found == ([f"trace.contacts: {share}"] if share else [])


@pytest.mark.parametrize(("bandwidth_hz", "warns"), [(2e4, False), (20.0, True)])
def test_contacts_are_compared_with_the_airtime_at_the_shannon_rate(tmp_path, bandwidth_hz, warns):
    """At the lowest rate, 0.01 bit/s/Hz, a frame would outlast a second with both bandwidths."""
    radio = {"profile": "paper", "bandwidth_hz": bandwidth_hz}
    experiment = traced(tmp_path, "contacts", "start,end,i,j\n0,1,a,b\n60,61,b,c\n", rounds=2, radio=radio)
    grid = CostInputs(experiment, frame_layout(experiment, 59), lay_out(experiment)).whole.grid
    assert grid.of_gossip.data_turn_s > 1
    assert any("contacts are shorter" in line for line in radio_warnings(grid)) == warns


def test_a_device_without_neighbours_has_not_sent(tmp_path):
    (tmp_path / "rule.py").write_text("import hearsay\n\ndef always(state):\n    return hearsay.Decision()\n")
    rows = "start,end,i,j\n0,60,a,b\n60,120,b,c\n"
    run = rehearse(
        traced(tmp_path, "contacts", rows, rounds=2, policy={"kind": f"{tmp_path}/rule.py:always"})
    )
    sent = [[report.choice.sends for report in run.reports[device]] for device in range(3)]
    assert sent == [[True, False], [True, True], [False, True]]


@pytest.mark.parametrize(
    ("kind", "text"),
    [("links", LINKS), ("contacts", CONTACTS), ("positions", POSITIONS)],
    ids=["links", "contacts", "positions"],
)
def test_an_override_that_ends_all_exchanges_drops_the_trace(tmp_path, kind, text):
    assert lay_out(traced(tmp_path, kind, text, overrides=["aggregation.kind=none"])).measured is None


@pytest.mark.parametrize(("method", "cast"), [("two_bits", "unicast"), ("dpsgd", "broadcast")])
def test_the_cast_follows_the_codec(tmp_path, method, cast):
    assert traced(tmp_path, "contacts", CONTACTS, overrides=[f"method={method}"]).radio.cast == cast


def test_copies_of_a_trace_must_fit_into_memory(tmp_path, monkeypatch):
    text = "".join(f"{60 * round_},n{k},{round_},{9 * k}\n" for round_ in range(100) for k in range(3))
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: 3 * 3 * 50 * 64)
    require_memory_for_trace(traced(tmp_path, "positions", text, rounds=50))
    with pytest.raises(BadInput, match=r"receives the whole trace.* use fewer rounds"):
        require_memory_for_trace(traced(tmp_path, "positions", text, rounds=100))


def test_many_names_are_shortened():
    assert numbering(["ann", "bob"]) == "0 = 'ann', 1 = 'bob'"
    assert numbering([f"n{k + 1}" for k in range(92)]).endswith("9 = 'n10', ..., 91 = 'n92'")


def test_a_server_does_without_contacts_but_cannot_replay_links(tmp_path):
    assert lay_out(traced(tmp_path, "contacts", CONTACTS, overrides=["method=fedavg"])).measured is None
    (tmp_path / "e.toml").write_text('aggregation.kind = "server"\ntrace.contacts = "contacts.txt"')
    with pytest.raises(BadInput, match=r"trace.contacts has no effect .* let policy.kind decide who sends"):
        load(tmp_path / "e.toml")
    with pytest.raises(BadInput, match="server: needs a link to every device"):
        traced(tmp_path, "links", LINKS, overrides=["method=fedavg"])


def test_positions_keep_their_graph_with_an_ideal_radio(tmp_path):
    experiment = traced(
        tmp_path, "positions", POSITIONS, rounds=4, graph={"radius_m": 21}, radio={"kind": "ideal"}
    )
    assert list(lay_out(experiment).graph.edges) == [(0, 1), (0, 2)]


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("links", "t,src,dst,pdr\n0,a,b,1\n0,b,a,1\n0,a,c,1\n0,c,a,1\n120,c,a,0\n180,a,b,1\n"),
        ("positions", POSITIONS),
    ],
    ids=["links", "positions"],
)
def test_plan_prices_the_retransmissions_of_later_rounds(tmp_path, monkeypatch, kind, text):
    """A link is perfect in two rounds and dead in two: neither its first nor its mean loss gives the cost."""
    radio = {"arq": "selective_repeat"} | ({"fading": "none"} if kind == "positions" else {})
    device = {"cycles_per_sample": 0, "idle_power_w": 0}
    experiment = traced(tmp_path, kind, text, rounds=4, radio=radio, device=device)
    run = rehearse(experiment)
    size = sum(x.size for name, x in run.parameters.items()) // 3
    described = Description(
        num_parameters=size,
        num_exchanged=size,
        parameters_norm_sq=1,
        num_train=160,
        num_test=40,
        data_found="",
        samples_per_class=((32,),) * 3,
    )
    monkeypatch.setattr("hearsay.planning.plan.describe", lambda _: described)
    plan = make_plan(experiment)
    assert [one.joules for one in plan.run.devices] == pytest.approx(
        list(map(run.joules, range(3))), rel=0.03
    )
    assert plan.links[1].packet_loss[0] == pytest.approx(0.5)
    assert plan.theory is None


def store_record(folder, text, **fields):
    (folder / "trace.json").write_text(json.dumps({"sha256": sha256(text.encode()).hexdigest(), **fields}))


@pytest.mark.parametrize(("reader", "warns"), [({}, True), ({"reader": 2}, True), ({"reader": 3}, False)])
def test_a_resumed_run_says_if_it_began_with_other_readers(tmp_path, capsys, reader, warns):
    text = "device,x,y,z\n0,0,0,120\n1,5,0,0\n2,0,40,0\n"
    store_record(tmp_path, text, devices=["0", "1", "2"], **reader)
    keep_trace_record(tmp_path, measured_of(traced(tmp_path, "positions", text)))
    assert ("remaining rounds use today's reading" in capsys.readouterr().err) is warns


def test_a_run_whose_devices_were_read_differently_is_not_resumed(tmp_path):
    """Release 0.3 took the second column of a BonnMotion file for the names of devices."""
    text = "0 110 50 60 150 50\n0 140 70 60 140 110\n"
    store_record(tmp_path, text, devices=["110", "140"])
    experiment = traced(tmp_path, "positions", text, devices=2, rounds=2, graph={"range_m": 30})
    with pytest.raises(BadInput, match=r"lists other devices .* start a new run"):
        keep_trace_record(tmp_path, measured_of(experiment))


@pytest.mark.processes
def test_a_run_keeps_its_trace(shell, tmp_path):
    file, trace = tmp_path / "e.toml", tmp_path / "hall.k7"
    file.write_text(SMALL.replace("devices = 4", "devices = 3") + '[trace]\nlinks = "hall.k7"\n')
    trace.write_text(LINKS)
    short, whole = tmp_path / "short", tmp_path / "whole"
    for out, rounds in ((short, 3), (whole, 8)):
        code, _, stderr = shell("run", file, "--set", f"rounds={rounds}", "--no-figure", "--out", out)
        assert code == 0, stderr
    assert json.loads((short / "trace.json").read_text())["devices"] == ["1", "2", "10"]

    def refusal(*words):
        code, _, stderr = shell(*words)
        assert code == 2, stderr
        return stderr

    trace.write_text(LINKS.replace("0.2,", "0.3,"))
    assert "another experiment" in refusal("run", file, "--out", short, "--resume")
    changed = shutil.copytree(short, tmp_path / "changed")
    trace.replace(changed / "measured.txt")
    assert "hall.k7" in refusal("run", file, "--out", short, "--resume")
    assert "trace has changed" in refusal("resume", changed, "--rounds", "8")
    assert "too short" in refusal("resume", short, "--rounds", "80")

    code, _, stderr = shell("resume", short, "--rounds", "8", "--no-figure")
    assert code == 0, stderr
    np.testing.assert_equal(parameters(short), parameters(whole))
