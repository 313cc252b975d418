"""Runs on several hosts: network namespaces, each with an /etc/hosts like that of Debian's installer."""

import json
from contextlib import ExitStack

import numpy as np
import pytest

from protocol.errors import EXIT_FAILED
from tests.support.hosts import Host
from tests.support.runs import RUN_WALL_S, SMALL, end_session, events, parameters, wait_until

SETTINGS = ("devices=2", "rounds=2", "graph.kind=complete", "radio.kind=ideal")


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """Yield four hosts, connected by a switch on alpha, whose name the others know."""
    folder = tmp_path_factory.mktemp("hosts")
    with ExitStack() as stack:
        hosts, user = [], ["unshare", "--map-root-user"]
        for number, name in enumerate(("alpha", "beta", "gamma", "delta"), start=1):
            (folder / name).write_text(
                f"127.0.0.1 localhost\n127.0.1.1 {name}\n{'10.9.0.1 alpha' if hosts else ''}\n"
            )
            host = Host(stack, name, folder / name, user)
            if hosts:
                hosts[0].do(f"ip link add {name} type veth peer name cable netns {host.process.pid}")
                hosts[0].do(f"ip link set {name} master cable up")
            else:
                host.do("ip link add cable type bridge")
                user = host.as_its_user()
            host.do(
                f"ip address add 10.9.0.{number}/24 dev cable && ip link set cable up && "
                f"ip address add fd00::{number}/64 dev cable nodad"
            )
            hosts.append(host)
        yield hosts


@pytest.fixture
def run(commands, hosts, tmp_path):
    """Run two devices, one on each host, and the coordinator on alpha."""
    (tmp_path / "small.toml").write_text(SMALL)
    started = []

    def run(listen, urls, *settings, options=(), insecure=False):
        """Return the exit code, the summary, stderr, and the run folder."""
        out = tmp_path / "run"
        overrides = [part for setting in (*SETTINGS, *settings) for part in ("--set", setting)]
        command = ("run", tmp_path / "small.toml", "--listen", listen, "--json", "--out", out)
        insecure |= "transport.kind=gloo" in settings
        access = ("--insecure",) if insecure else ("--key", tmp_path / "key")
        coordinator = commands.start(*command, "--no-figure", *access, *overrides, before=hosts[0].entry())
        started.append(coordinator)
        for number, (host, url) in enumerate(zip(hosts, urls, strict=False)):
            arguments = ("--coordinator", url, *access, "--device", number, *(options if number else ()))
            started.append(commands.node(*arguments, before=host.entry()))
        stdout, stderr = coordinator.communicate(timeout=RUN_WALL_S)
        assert stdout, stderr
        return coordinator.returncode, json.loads(stdout), stderr, out

    yield run
    for process in started:
        process.kill()
        process.communicate()


@pytest.mark.processes
@pytest.mark.parametrize(
    ("listen", "urls", "setting", "places"),
    [
        ("tcp://0.0.0.0:5555", ("tcp://alpha:5555",) * 2, "transport.kind=zmq", ("10.9.0.1:", "10.9.0.2:")),
        pytest.param(
            "tcp://[::]:5555",
            ("tcp://[::1]:5555", "tcp://[fd00::1]:5555"),
            "transport.kind=gloo",
            ("[fd00::1]:", ""),
            marks=pytest.mark.long,
        ),
    ],
    ids=["zmq over IPv4", "gloo over IPv6"],
)
def test_run_on_two_hosts(run, listen, urls, setting, places):
    code, summary, stderr, out = run(listen, urls, setting)
    assert code == 0, stderr
    addresses = events(out, "started")[0]["addresses"]
    assert (summary["frames_missing_wall"], summary["rounds"], summary["valid"]) == (0, 2, True)
    assert summary["consensus_distance"] < 1e-6  # two connected devices agree after each round
    assert all(place in address for place, address in zip(places, addresses, strict=True))
    assert ("hearsay: links between hosts: 1 direct\n" in stderr) == ("zmq" in setting)
    for report in events(out, "report"):
        round_trips = report["round_trips_wall_s"]
        assert list(round_trips) == ([] if "gloo" in setting else [str(1 - report["device"])])
        assert all(0 < wall_s < 0.1 for wall_s in round_trips.values())
    assert (summary["real_traffic"] is None) == ("gloo" in setting)
    if traffic := summary["real_traffic"]:
        frames_bytes = 2 * events(out, "started")[0]["payload_bytes"]
        assert [link["route"] for link in traffic["links"]] == ["direct"] * 2
        assert all(frames_bytes < link["real_bytes"] < frames_bytes + 10_000 for link in traffic["links"])
        assert all(device["control_bytes_sent"] > 2_000 for device in traffic["devices"])


@pytest.mark.long
@pytest.mark.processes
def test_unreachable_device_without_keys_fails_run(run):
    urls, lost = ("tcp://alpha:5555",) * 2, ("--advertise", "10.9.0.9")
    code, summary, stderr, out = run(
        "tcp://0.0.0.0:5555", urls, "runtime.liveness_wall_s=1", options=lost, insecure=True
    )
    assert (code, summary["valid"]) == (EXIT_FAILED, False)
    assert summary["frames_missing_wall"] >= 2
    assert (
        "hearsay: links between hosts: 1 impossible (0-1)\nhearsay: warning: a link is impossible" in stderr
    )
    addresses = events(out, "started")[0]["addresses"]
    assert addresses[1].startswith("tcp://10.9.0.9:")
    assert f" from device 0 to 1 ({addresses[1]})" in summary["invalid_reason"]
    assert stderr.endswith(f"hearsay: the results are not valid: {summary['invalid_reason']}\n")


@pytest.mark.long
@pytest.mark.processes
def test_all_routes_and_a_new_address_give_the_bits_of_one_host(commands, hosts, hold, whole_run, tmp_path):
    """Devices 1 and 2 advertise addresses that lead nowhere, as behind NAT. Then device 0 is renumbered."""
    settings = ("devices=3", "rounds=8", "model.hidden=[1024]", "runtime.liveness_wall_s=60")
    (tmp_path / "small.toml").write_text(SMALL)
    out, key = tmp_path / "run", ("--key", tmp_path / "key")
    hold.after(3)
    with ExitStack() as stack:
        command = ("run", tmp_path / "small.toml", "--listen", "tcp://0.0.0.0:5556", "--out", out, *key)
        overrides = [f"--set={setting}" for setting in settings]
        coordinator = commands.start(*command, *overrides, "--no-figure", before=hosts[0].entry())
        stack.callback(end_session, coordinator)
        for device, host in enumerate(hosts[1:]):
            where = ("--advertise", f"10.9.0.10{device}") if device else ("--port", 7000)
            arguments = ("--coordinator", "tcp://alpha:5556", *key, "--device", device, *where)
            stack.callback(end_session, commands.node(*arguments, before=host.entry()))
        wait_until(lambda: len(events(out, "consensus")) == 4, coordinator)
        renumber = "ip address flush dev cable to 10.9.0.0/24 && ip address add 10.9.0.{}/24 dev cable"
        hosts[1].do(renumber.format(22))
        stack.callback(hosts[1].do, renumber.format(2))
        hold.release()
        _, stderr = coordinator.communicate(RUN_WALL_S)
    assert coordinator.returncode == 0, stderr
    assert "hearsay: links between hosts: 2 reversed (0-1, 0-2), 1 relayed (1-2)\n" in stderr
    assert events(out, "started")[0]["addresses"][0] == "tcp://10.9.0.2:7000"
    last = [report["traffic"] for report in events(out, "report") if report["round"] == 7]
    assert [link["route"] for traffic in last for link in traffic.values()] == ["relayed"] * 6
    for name, expected in whole_run(*settings).parameters().items():
        np.testing.assert_array_equal(parameters(out)[name], expected)


DEVICES, ROUNDS = 16, 50
SLOW = f'fault=[{{kind="slow",devices={list(range(DEVICES))},round=0,rounds={ROUNDS},wall_s=0.5}}]'
"""Links need seconds to come back, and no device may spend these in the hold or finish meanwhile."""
START = """
import sys
from pathlib import Path
from coordinator.launch.local import LocalProcesses

url, key, logs, *devices = sys.argv[1:]
with LocalProcesses.launch([(int(device),) for device in devices], url, Path(key).read_text(), Path(logs)):
    sys.stdin.read()
"""
"""Starts devices of a run on this host, until stdin ends."""


@pytest.mark.long
@pytest.mark.processes
def test_host_is_cut_off(commands, hosts, hold, tmp_path):
    """Of 16 devices on four hosts, those of one lose their network for a while. All finish in step."""
    (tmp_path / "small.toml").write_text(SMALL)
    (tmp_path / "logs").mkdir()
    out, key, url = tmp_path / "run", tmp_path / "key", "tcp://alpha:5555"
    graph = ("graph.kind=torus", "data.num_samples=2000", "runtime.liveness_wall_s=5")
    settings = (f"devices={DEVICES}", f"rounds={ROUNDS}", SLOW, *graph)
    overrides = [part for setting in settings for part in ("--set", setting)]
    run = ("run", tmp_path / "small.toml", *overrides, "--no-figure", "--out", out, "--key", key)
    hold.after(ROUNDS // 2)  # however fast the others are, the run outlasts the absence
    with ExitStack() as stack:
        coordinator = commands.start(*run, "--listen", "tcp://0.0.0.0:5555", before=hosts[0].entry())
        stack.callback(end_session, coordinator)
        wait_until(key.exists, coordinator)
        shares = np.arange(DEVICES).reshape(len(hosts), -1).tolist()  # a row of the torus each
        for host, devices in zip(hosts, shares, strict=True):
            launcher = commands.python(f"{host.entry()}\n{START}", url, key, tmp_path / "logs", *devices)
            stack.callback(end_session, launcher)
        cut_off = set(shares[3])
        wait_until(lambda: len(events(out, "consensus")) > 2, coordinator, wall_s=200)
        hosts[3].do("ip link set cable down")
        wait_until(lambda: {event["device"] for event in events(out, "died")} == cut_off, wall_s=100)
        hosts[3].do("ip link set cable up")
        wait_until(lambda: len(events(out, "returned")) >= len(cut_off), coordinator)
        hold.release()
        _, stderr = coordinator.communicate(RUN_WALL_S)
    assert coordinator.returncode == 0, stderr
    assert {event["device"] for event in events(out, "returned")} == cut_off
    [ended] = events(out, "ended")
    logs = "".join(file.read_text() for file in (tmp_path / "logs").iterdir())
    assert (ended["how"], ended["rounds"]) == ("finished", [ROUNDS] * DEVICES), logs
    assert len(parameters(out)) == DEVICES
    reports = events(out, "report")
    assert len({(report["device"], report["round"]) for report in reports}) == DEVICES * ROUNDS
    last = [report for report in reports if report["round"] == ROUNDS - 1]
    assert all(report["local_steps"] for report in last)
    assert not any(link["missing"] for report in last for link in report["links"].values())
