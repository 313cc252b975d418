"""Network addresses: loopback, IPv6, and the addresses that devices advertise."""

import socket
from contextlib import suppress
from pathlib import Path

import pytest

from coordinator.control.start.reachability import find_address_changes
from node.__main__ import main
from node.host.addresses import interface_of, needs_ipv6, own_address
from node.host.process_info import ProcessInfo
from protocol.errors import BadInput, RunError
from protocol.host.network.addresses import is_host, is_local, tcp_url
from protocol.host.system import network_namespace
from tests.support.builders import make_ready


def has_ipv6():
    with suppress(OSError), socket.socket(socket.AF_INET6) as probe:
        probe.bind(("::1", 0))
        return True
    return False


def test_urls_put_ipv6_in_brackets():
    assert tcp_url("::1", 5555) == "tcp://[::1]:5555"
    assert tcp_url("10.0.0.1", "*") == "tcp://10.0.0.1:*"
    assert tcp_url("alpha", 5555) == "tcp://alpha:5555"


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.1.1", "::1", "::ffff:127.0.1.1", "fe80::1%eth0"])
def test_local_addresses(address):
    assert is_local(address)


@pytest.mark.parametrize("address", ["10.0.0.1", "169.254.0.1", "fd00::1", "::ffff:10.0.0.1", "alpha"])
def test_remote_addresses(address):
    assert not is_local(address)


def test_own_address_on_loopback_route():
    assert own_address("127.0.1.1") == "127.0.0.1"
    assert interface_of("127.0.0.1") == "lo"
    assert interface_of("192.0.2.1") == ""


@pytest.mark.optional
@pytest.mark.skipif(not has_ipv6(), reason="this host has no IPv6")
def test_own_address_on_ipv6_route():
    assert own_address("::1") == "::1"
    assert interface_of("::1") == "lo"
    assert needs_ipv6("tcp://[::1]:5555")


def test_ipv6_only_without_ipv4(monkeypatch):
    def getaddrinfo(host, _port, family):
        assert host == "alpha"
        if family == socket.AF_INET:
            raise OSError("Name or service not known")
        return [(family, None, 0, "", ("fd00::1", 1, 0, 0))]

    assert not needs_ipv6("tcp://127.0.0.1:*")
    assert not needs_ipv6("tcp://*:5555")
    assert not needs_ipv6("inproc://alpha/0")
    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    assert needs_ipv6("tcp://alpha:5555")


def test_no_route():
    with pytest.raises(RunError, match=r"^no route to nobody\.invalid \("):
        own_address("nobody.invalid")


def test_network_namespace():
    assert network_namespace() == network_namespace()
    assert str(Path("/proc/self/ns/net").stat().st_ino) in network_namespace()


def ready(*places):
    """Return the Ready messages of devices at these (host, network) pairs."""
    return [make_ready(device, host=host, network=network) for device, (host, network) in enumerate(places)]


def test_devices_of_one_host_keep_loopback():
    assert find_address_changes(ready(("127.0.0.1", "a"), ("127.0.1.1", "a"), ("10.0.0.1", "a"))) == {}


def test_loopback_is_replaced_for_other_hosts():
    places = (("127.0.0.1", "a"), ("::1", "a"), ("10.0.0.2", "b"), ("10.0.0.3", "c"))
    assert find_address_changes(ready(*places)) == {0: "10.0.0.2", 1: "10.0.0.2"}


def test_new_address_is_on_route_to_other_host():
    """A route to the device's own host would give a loopback address again."""
    places = (("10.0.0.1", "a"), ("127.0.0.1", "a"), ("10.0.0.2", "b"))
    assert find_address_changes(ready(*places)) == {1: "10.0.0.2"}


def test_two_hosts_with_loopback_are_refused():
    """Occurs if devices reach the coordinator through tunnels."""
    with pytest.raises(
        BadInput, match=r"^device 0: its address 127\.0\.0\.1 works on its own host only; .* --advertise HOST"
    ):
        find_address_changes(ready(("127.0.0.1", "a"), ("127.0.0.1", "b")))


def test_route_to_loopback_is_refused():
    with pytest.raises(
        BadInput, match=r"^the device on 127\.0\.0\.1 .* at 127\.0\.0\.1; .* --advertise HOST"
    ):
        ProcessInfo("127.0.0.1").on_route_to("127.0.0.1")
    with pytest.raises(BadInput, match=r"^the device on 10\.0\.0\.2 .* at ::1; "):
        ProcessInfo("127.0.0.1", advertised="::1").on_route_to("10.0.0.2")


def test_advertised_host_binds_all_interfaces():
    own, named = ProcessInfo("10.0.0.1"), ProcessInfo("10.0.0.1", advertised="alpha")
    assert (own.advertised_host, own.listens_at) == ("10.0.0.1", "10.0.0.1")
    assert (named.advertised_host, named.listens_at) == ("alpha", "0.0.0.0")  # noqa: S104
    assert ProcessInfo("10.0.0.1", advertised="fd00::1").listens_at == "::"


@pytest.mark.parametrize("host", ["beta", "gpu_3.lab-2.example.", "10.0.0.2", "fd00::2", "fe80::1%eth0"])
def test_hosts(host):
    assert is_host(host)


@pytest.mark.parametrize("text", ["beta:5555", "10.0.0.2:5555", "tcp://beta", "[fd00::2]", "beta ", "*"])
def test_advertised_text_that_is_no_host(capsys, text):
    """Otherwise the neighbours would fail at this address, on other hosts."""
    assert main(["--coordinator", "tcp://127.0.0.1:9", "--insecure", "--advertise", text]) == 2
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith(f"node: --advertise {text!r}: not a host; use a name or an address alone")
