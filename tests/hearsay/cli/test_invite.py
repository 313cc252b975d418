"""`hearsay invite`, `render systemd`, and what `join`, `relay` and `run` refuse."""

import json
import shutil
import socket
import stat
import subprocess
from pathlib import Path
from unittest.mock import patch

import pytest

from coordinator.launch.invited import InvitedLauncher
from protocol.errors import BadInput
from protocol.host.network.invitations import CoordinatorKey, Invitation, RelayKey
from protocol.host.network.relay_tickets import derive_relay_secret
from tests.support.cli import invoke

FOLDER = Path("experiment.invitations")
OWN, FIRST = FOLDER / "coordinator.key", FOLDER / "device-0.invitation"


def hearsay(line, *words):
    return invoke(*line.split(), *words)


@pytest.fixture(autouse=True)
def port(tmp_path, monkeypatch):
    """Invite three devices; yield the port that their invitations name, which is bound and never listens."""
    monkeypatch.chdir(tmp_path)
    Path("experiment.toml").write_text("devices = 3\n")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
        assert hearsay(f"invite --address 127.0.0.1:{port} --relay 127.0.0.1:{port}").exit_code == 0
        yield port


def test_a_further_site_is_told_to_wait_for_the_next_run():
    assert "next run" not in hearsay("invite").output + hearsay("invite --out new").output
    assert "device 3 can only join the next run, since a run" in hearsay("invite --set devices=4").output


def test_a_unit_keeps_the_options_for_metrics_and_metered_links():
    unit = hearsay(f"render systemd {FIRST} --metrics 9470 --keepalive-wall-s 240").output
    assert "--metrics=9470" in unit
    assert "--keepalive-wall-s=240" in unit
    assert hearsay(f"render systemd {FIRST} --metrics x").exit_code == 2


def test_a_metered_site_knocks_seldom():
    with patch("hearsay.waiting.sleep", side_effect=KeyboardInterrupt) as sleep:
        hearsay(f"join {FIRST} --keepalive-wall-s 240")
    sleep.assert_called_once_with(240)


@pytest.mark.parametrize("name", ["relay.key", "coordinator.key", "device-1.invitation"])
def test_a_file_of_the_user_is_not_replaced(port, name):
    Path(name).write_text("of the user")
    result = hearsay(f"invite --address 127.0.0.1:{port} --relay 127.0.0.1:{port} --out .")
    assert (result.exit_code, name in result.stderr, Path(name).read_text()) == (2, True, "of the user")


@pytest.mark.parametrize("options", ["", "--no-coordinator --relay 127.0.0.1:7470"])
def test_an_invitation_of_another_federation_is_not_replaced(port, options):
    received = (FOLDER / "device-1.invitation").read_bytes()
    Path("device-1.invitation").write_bytes(received)
    result = hearsay(f"invite --out . {options}")
    assert (result.exit_code, "device-1.invitation: exists" in result.stderr) == (2, True), result.stderr
    assert [file.read_bytes() for file in Path().glob("device-*")] == [received]


def test_each_file_has_only_its_own_secret(port):
    own, invitations = CoordinatorKey.read(OWN), sorted(FOLDER.glob("*.invitation"))
    secrets = {file: Invitation.read(file).key.secret for file in invitations}
    secrets |= {OWN: own.own.secret, FOLDER / "relay.key": derive_relay_secret(own.own.secret).hex()}
    assert len(secrets) == 5
    for file, secret in secrets.items():
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert [one for one in secrets.values() if one in file.read_text()] == [secret]
    assert (
        RelayKey.read(FOLDER / "relay.key").url == InvitedLauncher.of(OWN).relay == f"tcp://127.0.0.1:{port}"
    )
    hearsay("invite --relay none")
    assert InvitedLauncher.of(OWN).relay == f"tcp://:{port + 1}"


def test_inviting_again_neither_replaces_nor_readmits():
    before = CoordinatorKey.read(OWN)
    hearsay("invite --revoke 1")
    hearsay("invite --set devices=4")
    after = CoordinatorKey.read(OWN)
    assert (sorted(after.admitted), after.revoked, after.own) == ([0, 2, 3], (1,), before.own)
    assert after.admitted[0] == before.admitted[0]
    assert not (FOLDER / "device-1.invitation").exists()
    hearsay("invite --replace 1")
    after = CoordinatorKey.read(OWN)
    assert (
        before.admitted[1] != after.admitted[1] == Invitation.read(FOLDER / "device-1.invitation").key.public
    )
    assert not after.revoked


def test_damage_is_found_and_line_ends_are_none():
    text, file = FIRST.read_text(), Path("copy")
    for place in (k for k, letter in enumerate(text) if not letter.isspace()):
        for damaged in (text[:place], f"{text[:place]}{chr(ord(text[place]) ^ 1)}{text[place + 1 :]}"):
            file.write_text(damaged)
            with pytest.raises(BadInput, match="copy this site's"):
                Invitation.read(file)
    file.write_text(text.replace("\n", "\r\n"), encoding="utf-8-sig")
    assert Invitation.read(file) == Invitation.read(FIRST)
    file.write_text(json.dumps(json.loads(text) | {"version": 2}))
    with pytest.raises(BadInput, match="upgrade hearsay"):
        Invitation.read(file)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("invite --address alpha", "expected HOST:PORT"),
        ("invite --address 0.0.0.0:7470", "sites cannot connect"),
        ("invite --address 127.0.0.1:1", "delete that folder"),
        ("invite --revoke 3", "has the devices 0 to 2"),
        ("invite --revoke 0 --out elsewhere", "has no invitations"),
        ("invite --set transport.kind=gloo", "use zmq"),
        ("invite --out run/keys", "inside the run folder"),
        ("run experiment.toml --secret secret", "--secret: cannot be combined with the invitations"),
        ("run experiment.toml --insecure", "--insecure: cannot be combined with the invitations"),
        ("run experiment.toml --set devices=4", "device 3 has no invitation"),
        ("run experiment.toml --no-figure", "end the program that uses the port"),
        (f"join {OWN}", "is a Hearsay coordinator key, not a Hearsay invitation"),
        ("join missing", "cannot be read"),
        (f"join {FIRST} --port PORT", "choose another port"),
        (f"join {FIRST} --wait-wall-s 0", "(connection refused); start hearsay run there"),
        (f"relay {FIRST}", "use the relay.key"),
        (f"relay {FOLDER}/relay.key", "the relay cannot listen there"),
    ],
)
def test_bad_input(line, said, port):
    Path("run").mkdir()
    for name in ("experiment.toml", "events.jsonl"):
        Path("run", name).touch()
    before = OWN.read_bytes()
    result = hearsay(line.replace("PORT", str(port)))
    assert (result.exit_code, result.stderr.count("\n")) == (2, 1), result.output
    assert said in result.stderr
    assert OWN.read_bytes() == before


def test_unit_takes_an_end_by_a_signal_for_a_success(tmp_path):
    unit = tmp_path / "site.service"
    assert hearsay("render systemd", shutil.copy(FIRST, tmp_path / "i"), "--out", unit).exit_code == 0
    assert "SuccessExitStatus=129 130 143" in unit.read_text().splitlines()


@pytest.mark.optional
def test_unit_keeps_paths_as_text(tmp_path, monkeypatch):
    site = tmp_path / 'a "b" %h $HOME\\'
    site.mkdir()
    shutil.copy(FIRST, site / "i")
    monkeypatch.chdir(site)
    unit = tmp_path / "site.service"
    assert hearsay("render systemd i --port 7000 --out", unit).exit_code == 0
    assert f'WorkingDirectory={tmp_path}/a "b" %%h $HOME\\/\n' in unit.read_text()
    assert (
        f'"join" "{tmp_path}/a \\"b\\" %%h $$HOME\\\\/i" "--port=7000" "--folder=site-0"\n'
        in unit.read_text()
    )
    assert hearsay("render systemd i --folder", "x\nUser=0").exit_code == 2
    if not (analyze := shutil.which("systemd-analyze")):
        pytest.skip("systemd is not installed")
    verified = subprocess.run([analyze, "verify", unit], capture_output=True, text=True, check=False)
    assert (verified.returncode, unit.name in verified.stderr) == (0, False), verified.stderr
