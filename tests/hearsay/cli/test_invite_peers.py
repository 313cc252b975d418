"""`hearsay invite --no-coordinator`, and what a site reads from its files."""

import json
import stat
from threading import Event

import pytest

from hearsay.standalone import invited
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from protocol.host.network.invitations import RelayKey
from protocol.host.network.peer_invitations import PeerInvitation
from protocol.host.network.relay_tickets import read_ticket
from tests.support.cli import invoke

PEERS = ("--peer=0=127.0.0.1:7000", "--peer=1=localhost:7003")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "experiment.toml").write_text('devices = 3\ngraph.kind = "complete"\n')
    return tmp_path / "experiment.invitations"


def read_setup(file):
    return invited.read_setup(file, Event())


def invite(*options):
    return invoke("invite", "--no-coordinator", *options)


def test_an_invitation_has_the_experiment_and_no_secret_but_its_own(folder):
    assert invite(*PEERS, "--relay=127.0.0.1:7010", "--set=seed=5").exit_code == 0
    files = [folder / f"device-{device}.invitation" for device in range(3)]
    invitations, relay = [PeerInvitation.read(file) for file in files], RelayKey.read(folder / "relay.key")
    for file, own in zip(files, invitations, strict=True):
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert [one.key.secret in file.read_text() for one in invitations] == [
            one is own for one in invitations
        ]
        assert relay.secret not in file.read_text()
        assert [peer.public_key for peer in own.peers] == [one.key.public for one in invitations]
    first, last = read_setup(files[0]), read_setup(files[2])
    assert first.experiment.model_copy(update={"folder": ""}) == load(folder.with_suffix(".toml"), ["seed=5"])
    assert (first.control_port, first.place.port, last.control_port, last.place.port) == (7000, 7001, 0, 0)
    there, back = first.directory(None)[2], last.directory(None)[0]
    assert (there.address, back.address) == ("", "tcp://127.0.0.1:7000")
    tickets = (there.control_ticket, back.control_ticket, there.frame_ticket, back.frame_ticket)
    ends = [read_ticket(bytes.fromhex(relay.secret), ticket.encode()) for ticket in tickets]
    assert len(set(ends)) == 4
    assert ends[0][0] == ends[1][0] != ends[2][0] == ends[3][0]


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ((), "--peer N=HOST:PORT"),
        (PEERS[:1], "devices 1 and 2 are neighbours"),
        (("--peer=alpha:7000",), "N=HOST:PORT"),
        (("--peer=3=alpha:7000",), "0 to 2"),
        (("--peer=0=alpha:7000", "--peer=0=beta:7000"), "has an address already"),
        (("--peer=0=alpha:7000", "--peer=1=alpha:7002"), "device 0 has port 7002"),
        (("--peer=0=alpha:65534",), "no port 65536"),
        ((PEERS[0], "--peer=1=beta:7000"), "loopback"),
        ((*PEERS, "--address=alpha:7470"), "--address"),
        ((*PEERS, "--replace=1"), "--replace"),
        ((*PEERS, "--set=transport.kind=gloo"), "transport.kind"),
        ((*PEERS, '--set=log.sinks=["tensorboard"]'), "log.sinks"),
    ],
)
def test_bad_input_is_named_and_leaves_no_file(folder, options, named):
    result = invite(*options)
    assert (result.exit_code, len(result.stderr.splitlines()), folder.exists()) == (2, 1, False)
    assert named in result.stderr


def test_other_commands_say_that_these_invitations_have_no_coordinator(folder):
    invite(*PEERS)
    file, before = folder / "device-0.invitation", (folder / "device-0.invitation").read_text()
    for words, named in (
        (("invite",), "has invitations already"),
        (("run", "experiment.toml"), "need no coordinator"),
        (("join", file, "--coordinator=alpha:7470"), "has none"),
    ):
        result = invoke(*words)
        assert (result.exit_code, named in result.stderr) == (2, True), result.stderr
    assert file.read_text() == before
    unit = invoke("render", "systemd", file).stdout.splitlines()
    assert {"Description=Hearsay device 0", "Restart=on-failure"} <= set(unit)  # no further run follows


def test_a_site_follows_the_revocations_and_never_undoes_one(folder, capsys):
    invite(*PEERS)
    file, second = folder / "revoked.json", (folder / "device-1.invitation").read_bytes()
    empty, revoked = file.read_text(), read_setup(folder / "device-0.invitation").revoked
    assert not revoked()
    assert invoke("invite", "--revoke=3").exit_code == 2
    assert invoke("invite", "--revoke=1").exit_code == 0
    assert revoked() == {1}
    (folder / "copy").write_bytes(second)
    with pytest.raises(BadInput, match="device 1 was revoked"):
        read_setup(folder / "copy")
    capsys.readouterr()
    for text, named in ((empty[:9], "damaged"), (json.dumps(json.loads(empty) | {"run_id": "b"}), "run 'b'")):
        file.write_text(text)
        assert (revoked(), capsys.readouterr().err) == ({1}, "")  # it may be half copied
        assert revoked() == revoked() == {1}
        assert capsys.readouterr().err.count(named) == 1
        with pytest.raises(BadInput, match=named):
            read_setup(folder / "device-0.invitation")
    file.write_text(empty)
    assert revoked() == {1}


def test_code_comes_only_from_the_folder_of_the_site(folder, tmp_path, monkeypatch):
    (tmp_path / "net.py").write_text("def build(): 'a secret of the inviter'\n")
    assert "needs a copy of net.py" in invite(*PEERS, "--set=model.kind=net.py:build").stdout
    assert "secret of the inviter" not in (folder / "device-0.invitation").read_text()
    (site := tmp_path / "site").mkdir()
    monkeypatch.chdir(site)
    with pytest.raises(BadInput, match="has no file in"):
        read_setup(folder / "device-0.invitation")
    (site / "net.py").touch()
    assert read_setup(folder / "device-0.invitation").experiment.model.kind == f"{site}/net.py:build"
