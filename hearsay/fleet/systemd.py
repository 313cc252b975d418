"""A systemd unit that keeps a site or a relay running across failures and reboots."""

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from hearsay.fleet.joining import SiteOptions
from protocol.errors import EXIT_BAD_INPUT, BadInput
from protocol.host.network.invitations import RelayKey, parse_address
from protocol.host.network.peer_invitations import has_no_coordinator, read_invitation
from protocol.metrics import metrics_address

_WAITS = "# After a run, a site waits for the next one, or for hearsay resume."


def unit_of(site: SiteOptions, *, is_relay: bool, uid: int | None) -> str:
    """Return the unit that runs `hearsay join` or `hearsay relay` in this folder; raises BadInput."""
    file = site.invitation
    if site.folder is None and not is_relay:  # only a site folder remembers the protections of earlier runs
        site = replace(site, folder=Path(f"site-{read_invitation(file).device}"))
    options = site.of_device()
    if site.coordinator:
        options.append(f"--coordinator={parse_address(site.coordinator, '--coordinator')}")
    if is_relay and options:
        raise BadInput(f"{options[0]}: has no effect with --relay")
    options += [f"--keepalive-wall-s={site.keepalive_wall_s}"] * bool(site.keepalive_wall_s)
    if site.metrics:
        metrics_address(site.metrics)
        options.append(f"--metrics={site.metrics}")
    what = f"relay at {RelayKey.read(file).url}" if is_relay else f"device {read_invitation(file).device}"
    command = [sys.executable, "-P", "-m", "coordinator", "relay" if is_relay else "join"]
    command += [str(file.absolute()), *options]
    return render_systemd(f"Hearsay {what}", command, Path.cwd(), uid, has_one_run=has_no_coordinator(file))


def render_systemd(
    description: str, command: Sequence[str], folder: Path, user: int | None, *, has_one_run: bool = False
) -> str:
    """Return a service that runs a command in a folder; raises BadInput for text that a unit cannot hold.

    user: numeric id, for the system's service manager; None: a unit for that of the user.
    has_one_run: whether the command has nothing left to do after a success.
    """
    for text in (*command, str(folder)):
        if not text.isprintable():
            raise BadInput(f"{text!r}: a unit cannot hold control characters or other encodings; rename it")
    if set(command[0]) & set("\"'\\"):
        raise BadInput(f"{command[0]}: systemd refuses programs with quotes in their path; install elsewhere")
    # systemd expands variables in arguments, but not in the program's path.
    words = [_quoted(command[0]), *(_quoted(word.replace("$", "$$")) for word in command[1:])]
    # This value is not unquoted. The slash keeps a final space or backslash in the name.
    directory = f"{str(folder).rstrip('/')}/".replace("%", "%%")
    lines = [
        "[Unit]",
        f"Description={description}",
        *(["Wants=network-online.target", "After=network-online.target"] if user is not None else []),
        "StartLimitIntervalSec=0",
        "",
        "[Service]",
        *([f"User={user}"] if user is not None else []),
        f"WorkingDirectory={directory}",
        f"ExecStart={' '.join(words)}",
        *(["Restart=on-failure"] if has_one_run else [_WAITS, "Restart=always"]),
        "RestartSec=10",
        "SuccessExitStatus=129 130 143",  # an orderly end after a signal, as from `systemctl stop`
        "# Bad input, such as a revoked invitation, would fail again.",
        f"RestartPreventExitStatus={EXIT_BAD_INPUT}",
        "NoNewPrivileges=yes",
        "",
        "[Install]",
        f"WantedBy={'default' if user is None else 'multi-user'}.target",
    ]
    return "\n".join(lines) + "\n"


def _quoted(word: str) -> str:
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{escaped}"'
