"""Other projects are compared on equal terms, and never run where they could reach another host."""

import sys
from types import SimpleNamespace

import psutil
import pytest

from benchmarks import flower
from benchmarks.support import diloco_ranks, loopback, peer_ranks


def have_interfaces(monkeypatch, **are_up):
    states = {name: SimpleNamespace(isup=is_up) for name, is_up in are_up.items()}
    monkeypatch.setattr(psutil, "net_if_stats", lambda: states)


def test_interfaces_that_are_down_do_not_count(monkeypatch):
    have_interfaces(monkeypatch, tunl0=False, lo=True)
    assert loopback.is_isolated()


def test_peers_are_not_started_beside_another_interface(monkeypatch):
    have_interfaces(monkeypatch, lo=True, eth0=True)
    monkeypatch.setattr(peer_ranks, "multiprocessing", None)  # nothing starts even if the check is broken
    monkeypatch.setattr(sys, "argv", ["", "hivemind", "--devices=2", "--params=100k", "--rounds=1"])
    with pytest.raises(SystemExit, match="only in a network namespace"):
        peer_ranks.main()


def test_torchft_is_not_started_beside_another_interface(monkeypatch, tmp_path):
    have_interfaces(monkeypatch, lo=True, eth0=True)
    monkeypatch.setattr(diloco_ranks, "multiprocessing", None)
    options = ["--devices=2", "--params=100k", "--local-steps=1", "--rounds=1", "--repeats=1"]
    monkeypatch.setattr(sys, "argv", ["", str(tmp_path), *options])
    with pytest.raises(SystemExit, match="only in a network namespace"):
        diloco_ranks.main()


@pytest.mark.parametrize(("overrides", "clients"), [([], 8), (["devices=3"], 3)])
def test_fedavg_over_tcp_has_the_server_and_clients_of_flower(overrides, clients):
    experiments = flower.experiments("100k", 7, overrides)
    over_tcp = experiments[flower.OVER_TCP]
    assert experiments[flower.ALONG_TREE].devices == clients
    assert over_tcp.devices == 1 + clients
    assert over_tcp.aggregation.kind == "server"
    assert not over_tcp.aggregation.server_trains
    assert not over_tcp.transport.shared_memory
