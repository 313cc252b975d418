"""Changing graphs in whole runs: transports, own functions, returns, and the run folder."""

import pytest
import tomli_w

import hearsay as api
from coordinator.network.network import lay_out
from protocol.experiment.files.toml_file import load
from tests.support.run_settings import same

pytestmark = [pytest.mark.processes, pytest.mark.long]


def test_own_one_way_links_are_the_same_over_gloo_and_shared_memory(hearsay, small):
    """Device 0 only sends, in two gossip steps; device 3 never has a link."""
    (small.parent / "own.py").write_text("def edges(round, last):\n    return [(0, 1 + round % last)]")
    graph = {"kind": "own:edges", "changes": True, "directed": True, "last": 2}
    small.write_text(small.read_text() + tomli_w.dumps({"graph": graph, "aggregation": {"gossip_steps": 2}}))
    large = ("model.hidden=[4000]", "codec.packet_bytes=512", "radio.arq=selective_repeat", "rounds=4")
    runs = [hearsay(small, *large, f"transport.kind={kind}", out=kind) for kind in ("zmq", "gloo")]
    for run in runs:
        code, _, stderr = run.finish()
        assert code == 0, stderr
        assert "no link joins 2 groups" in stderr
    assert same(*runs)
    assert runs[0].events("ended")[0]["large_payload_bytes"].get("shared_memory")
    heard = {(e["round"], e["device"]) for e in runs[0].events("report") if e["device"] and e["links"]}
    assert heard == {(round_, 1 + round_ % 2) for round_ in range(4)}
    links = api.load(runs[0].out).links
    assert sorted(zip(links.sender, links.receiver, strict=True)) == [(0, 1), (0, 2), (1, 0), (2, 0)]


def test_a_device_that_returns_is_in_step_with_its_changing_neighbours(simulated, small):
    small.write_text(
        small.read_text() + tomli_w.dumps({"fault": [{"kind": "kill", "devices": [3], "round": 8}]})
    )
    settings = ("rounds=30", "graph.kind=random_pairs", "codec.kind=rotated", "codec.packet_bytes=80")
    run = simulated(*settings, "radio.tx_power_dbm=30")
    assert run.events("returned")
    assert run.summary["devices_lost"] == []
    rounds = lay_out(load(run.out / "experiment.toml")).rounds.of_run
    last = [report for report in run.events("report") if report["round"] >= 26]
    assert len(last) == 16
    for report in last:
        [(partner, link)] = report["links"].items()
        assert (int(partner),) == rounds[report["round"]].row(report["device"]).partners
        assert not link["missing"]
