"""A whole run of invited sites: a separate relay, a revocation without a coordinator, and a replacement."""

import json
import shutil
import signal
import socket
from contextlib import ExitStack

import pytest

from protocol.host.network.invitations import CoordinatorKey, Invitation
from tests.support.fleet import NO_EXEC
from tests.support.runs import RUN_WALL_S, end_session, events, wait_until
from tests.support.status import scrape, status_of

pytestmark = [pytest.mark.processes, pytest.mark.smoke]


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


def test_sites_join_and_one_is_replaced(commands, hold, tmp_path):
    out, invitations = tmp_path / "run", tmp_path / "experiment.invitations"
    ports = {name: free_address().partition(":")[2] for name in ("relay", "run", "site0")}
    with ExitStack() as stack:

        def start(*words, cwd=tmp_path):
            process = commands.python(NO_EXEC, *words, cwd=cwd)
            stack.callback(end_session, process)
            return process

        def finish(process, code=0):
            _, stderr = process.communicate(RUN_WALL_S)
            assert process.returncode == code, stderr
            return stderr

        def join(device, name):
            (site := tmp_path / name).mkdir()
            shutil.move(tmp_path / f"site-{device}.csv", site)
            shutil.copy(invitations / f"device-{device}.invitation", site / "invitation")
            return join_again(name)

        def join_again(name):
            return start(
                "join",
                "invitation",
                "--folder",
                "model",
                f"--metrics={ports.get(name, '')}",
                cwd=tmp_path / name,
            )

        finish(start("init", "--example", "sites"))
        finish(start("invite", "--address", free_address(), "--relay", free_address()))
        relay = start("relay", invitations / "relay.key", "--metrics", ports["relay"])
        assert "relaying at" in relay.stderr.readline()
        hold.after(3)
        sites = [join(device, f"site{device}") for device in range(3)]
        assert "waiting for hearsay run at" in sites[0].stderr.readline()
        assert scrape(ports["site0"])["hearsay_healthy"] == 1
        assert scrape(ports["relay"])["hearsay_relay_bytes_total"] == 0
        first = start(
            "run",
            "experiment.toml",
            "--set",
            "rounds=30",
            "--out",
            out,
            "--no-figure",
            "--metrics",
            ports["run"],
        )
        wait_until(lambda: len({e["device"] for e in events(out, "report")}) == 3, first)
        wait_until(lambda: all(scrape(ports[one]).get("hearsay_round") for one in ("run", "site0")), first)
        wait_until(
            lambda: status_of(out)["state"] == status_of(tmp_path / "site0/model")["state"] == "training",
            first,
        )
        first.kill()
        first.wait(RUN_WALL_S)
        assert status_of(out)["state"] == "dead"

        finish(start("invite", "--replace", "2"))
        second = start("resume", out, "--no-figure", "--json")
        assert "this invitation was revoked" in finish(sites[2], 2).splitlines()[-1]
        assert "revoked" in status_of(tmp_path / "site2/model")["last_error"]["message"]
        shutil.copy(tmp_path / "site2/site-2.csv", tmp_path)
        sites[2] = join(2, "other")
        wait_until(lambda: events(out, "returned"), second)
        hold.release()
        finish(second)
        for site in sites:
            assert "round 30/30" in finish(site)

        sites = [join_again(name) for name in ("site0", "site1", "other")]
        finish(start("resume", out, "--rounds", "32", "--no-figure"))
        for site in sites:
            assert "round 32/32" in finish(site)
        relay.send_signal(signal.SIGTERM)
        assert "relayed" in finish(relay)

    assert [(e["device"], e["reason"]) for e in events(out, "died")] == [(2, "its invitation was revoked")]
    assert json.loads((out / "summary.json").read_text())["score_mean"] > 0.8
    secrets = [Invitation.read(file).key.secret for file in tmp_path.rglob("*.invitation")]
    secrets.append(CoordinatorKey.read(invitations / "coordinator.key").own.secret)
    for file in (file for file in out.rglob("*") if file.is_file()):
        assert not any(secret.encode() in file.read_bytes() for secret in secrets), file
