"""Connects a script to the coordinator that a launcher or an invitation names."""

import argparse
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from threading import Event
from typing import NoReturn
from urllib.parse import urlsplit

from node.control.control import Control
from node.host.addresses import own_address
from node.host.process_info import ProcessInfo, torchrun
from node.host.site_folder import SiteFolder
from node.host.site_lock import serving_run
from node.host.site_progress import SiteProgress
from node.lifecycle.connecting import Session, session_of
from node.lifecycle.device_options import add_device_options, check_device_options, find_key
from node.transport.zmq import create_context
from protocol.errors import BadInput
from protocol.host.notes import say
from protocol.stored.remembered_policy import open_site_policy


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise BadInput(f"{self.prog}: {message}")


@contextmanager
def with_coordinator(
    arguments: Sequence[str], terminated: Event, *, source: str, has_ranks: bool = False
) -> Iterator[Session[Control]]:
    """Join a run as `python -m node` would with these arguments; source: where they are from.

    has_ranks: whether several ranks are this device, so that torchrun does not number the devices.
    Raises BadInput if no coordinator answers, or if it refuses the process.
    """
    parser = _Parser(prog=source, add_help=False)
    parser.add_argument("--coordinator", required=True)
    add_device_options(parser)
    args = parser.parse_args(arguments)
    check_device_options(args)
    policy = open_site_policy(args.site_policy, args.folder)
    key, context, among = find_key(args, terminated), create_context(), torchrun(os.environ)
    if has_ranks or (among and among.world_size == 1):
        among = None
    with context, Control.open(context, args.coordinator, terminated, key) as control:
        welcome = control.join(args.connect_wall_s, among, device=args.device)
        coordinator_host, folder = urlsplit(args.coordinator).hostname or "", args.folder
        if args.invitation is not None:  # else the launcher says what the run waits for
            others = "a neighbour's model" if welcome.is_running else "the other devices"
            wait_wall_s = welcome.experiment.runtime.join_wall_s
            say(
                f"joined run {welcome.run_id} as device {welcome.device} of {welcome.experiment.devices}; "
                f"waiting up to {wait_wall_s:g} s for {others} (runtime.join_wall_s)"
            )
            control.on_absence = SiteProgress(welcome).coordinator_changed
        if args.invitation is not None or policy:
            folder = folder or SiteFolder.create(welcome, None).path  # also on the coordinator's host
        host = own_address(coordinator_host)
        place = ProcessInfo(
            host, among, args.advertise, args.parts, args.port, folder and folder.absolute(), policy=policy
        )
        with serving_run(folder, welcome.run_id):
            yield session_of(control, welcome, context, place)
