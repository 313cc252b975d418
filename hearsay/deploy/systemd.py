"""A systemd unit that keeps a site or a relay running across failures and reboots."""

from collections.abc import Sequence
from pathlib import Path

from protocol.errors import EXIT_BAD_INPUT, BadInput

_WAITS = "# After a run, a site waits for the next one, or for hearsay resume."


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
