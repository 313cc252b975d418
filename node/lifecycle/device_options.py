"""The options with which a device finds its coordinator, and the key that they name. No torch."""

import argparse
import os
import threading
from pathlib import Path
from time import monotonic

from node.control.control import Terminated
from node.control.own_key import LOOK_WALL_S, find_own_key
from node.host.site_folder import check_site_folder
from protocol.errors import BadInput
from protocol.host.network.addresses import MAX_PORT, is_host
from protocol.host.network.connections import derive_key_pairs
from protocol.host.network.invitations import Invitation
from protocol.host.network.keys import STDIN, JoinKey, read_key_file, read_secret
from protocol.host.running_clock import RunningClock

KEY_VARIABLE = "HEARSAY_KEY"
"""Environment variable with the name of the key file."""


def add_device_options(parser: argparse.ArgumentParser) -> None:
    """Add all options of a device but --coordinator."""
    access = parser.add_mutually_exclusive_group()
    access.add_argument(
        "--key",
        metavar="FILE",
        type=Path,
        default=os.environ.get(KEY_VARIABLE) or None,
        help=f"key file of the run, which `hearsay run --listen` names (default: ${KEY_VARIABLE}, "
        "else the key of your own run on this host)",
    )
    access.add_argument(
        "--invitation", metavar="FILE", type=Path, help="invitation of this device, as for `hearsay join`"
    )
    access.add_argument(
        "--secret",
        metavar="FILE",
        type=Path,
        help="derive the key from a secret shared with the coordinator, as in `hearsay run --secret`",
    )
    access.add_argument(
        "--insecure",
        action="store_true",
        help="disable authentication and encryption: any process that reaches the ports can join, as in "
        "`hearsay run --insecure`",
    )
    parser.add_argument(
        "--connect-wall-s",
        type=float,
        default=30.0,
        metavar="S",
        help="seconds to wait for the key, and for the coordinator (default: %(default)g)",
    )
    parser.add_argument(
        "--device",
        type=int,
        metavar="N",
        help="run device N, counted from 0 (default: any free number)",
    )
    parser.add_argument(
        "--advertise",
        metavar="HOST",
        default="",
        help="name or address at which other devices reach this host (default: detected from the route to "
        "them)",
    )
    parser.add_argument(
        "--port",
        type=int,
        default=0,
        metavar="N",
        help="listen for neighbours at ports N and N + 1, which a firewall can then open (default: any)",
    )
    parser.add_argument(
        "--parts",
        metavar="DIR",
        type=Path,
        help="folder with the files of custom components and tables, if this host cannot see the run folder",
    )
    parser.add_argument(
        "--folder",
        metavar="DIR",
        type=Path,
        help="keep this device's checkpoints, privacy record and model in DIR (default: the run folder if "
        "this host sees it, else a folder in ~/.local/state/hearsay/sites)",
    )
    parser.add_argument(
        "--site-policy",
        metavar="FILE",
        type=Path,
        help="with --invitation or --folder: refuse experiments that break the rules in FILE",
    )


def check_device_options(args: argparse.Namespace) -> None:
    """Raise BadInput for a value that cannot work."""
    if args.device is not None and args.device < 0:
        raise BadInput(f"--device {args.device}: not a device number; use 0 or more")
    if args.advertise and not is_host(args.advertise):
        raise BadInput(
            f"--advertise {args.advertise!r}: not a host; use a name or an address alone, such as beta, "
            f"10.0.0.2 or fd00::2; --port sets the port"
        )
    if not 0 <= args.port < MAX_PORT:
        raise BadInput(f"--port {args.port}: must be >= 0 and < {MAX_PORT}")
    if args.folder is not None:  # before joining: a later refusal would end the run of all
        check_site_folder(args.folder)


def find_key(args: argparse.Namespace, terminated: threading.Event) -> JoinKey | None:
    """Return the key that the options name, None with --insecure; raises BadInput or Leave."""
    # These three count also if the environment variable names a key file.
    if args.invitation is not None:
        return Invitation.read(args.invitation).key
    if args.secret is not None:
        return JoinKey.of(*derive_key_pairs(read_secret(args.secret)))
    if args.insecure:
        return None
    if args.key is not None:
        return wait_for_key(args.key, args.connect_wall_s, terminated)
    return find_own_key(args.coordinator, args.connect_wall_s, terminated)


def wait_for_key(file: Path, wait_wall_s: float, terminated: threading.Event) -> JoinKey:
    """Read a key file once it exists, since devices may start first; raises BadInput or Leave."""
    clock = RunningClock(monotonic)
    while file != STDIN and not file.exists() and clock() < wait_wall_s:
        if terminated.wait(LOOK_WALL_S):
            raise Terminated("terminated")
    return read_key_file(file)
