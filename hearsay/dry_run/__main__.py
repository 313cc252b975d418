"""The process into which `hearsay join --dry-run` turns. It sends nothing but a request for the settings."""

import argparse
import os
import signal
import sys
from contextlib import redirect_stdout
from math import inf
from pathlib import Path

from hearsay.shards.request import ask_coordinator
from node.__main__ import exit_code_of
from protocol.errors import EXIT_SIGNAL, BadInput, CannotJoin, FrameError
from protocol.host.network.invitations import ASK_EXPERIMENT, Invitation, parse_address
from protocol.host.network.peer_invitations import PeerInvitation, read_invitation
from protocol.host.notes import say
from protocol.host.output import require_output, tolerate_lost_output
from protocol.host.storage.files import atomic_file
from protocol.host.storage.user_folders import stand_in_for_account
from protocol.stored.remembered_policy import open_site_policy
from protocol.wire.messages.base import PROTOCOL_VERSION
from protocol.wire.messages.from_coordinator import Refuse, Welcome, from_coordinator


def dry_run(arguments: list[str] | None = None) -> int:
    """Print what the run of an invitation would disclose; raises the error with which a site would refuse."""
    parser = argparse.ArgumentParser(prog="hearsay join")
    parser.add_argument("invitation", type=Path)
    parser.add_argument("--coordinator", default="")
    parser.add_argument("--folder", type=Path)
    parser.add_argument("--site-policy", type=Path)
    parser.add_argument("--write-policy", type=Path)
    parser.add_argument("--wait-wall-s", type=float, default=inf)
    args = parser.parse_args(arguments)
    if args.write_policy and os.path.lexists(args.write_policy):
        raise BadInput(f"--write-policy {args.write_policy}: exists already; name a new file")
    policy = None
    if args.site_policy or not args.write_policy:  # a remembered policy must not prevent its own successor
        policy = open_site_policy(args.site_policy, args.folder, remembers=False)
    invitation = read_invitation(args.invitation)
    if isinstance(invitation, PeerInvitation):
        welcome = _read_run(invitation, args.invitation)
    else:
        welcome = _ask_for_run(invitation, args.coordinator, args.wait_wall_s)
    from hearsay.dry_run.policy_draft import draft_policy  # these load torch
    from hearsay.dry_run.preview import Preview
    from hearsay.dry_run.text import describe

    has_coordinator = isinstance(invitation, Invitation)
    try:
        with redirect_stdout(sys.stderr):  # a user's file may print, too
            preview = Preview.of(
                welcome,
                policy,
                args.folder,
                has_coordinator=has_coordinator,
                drafts_policy=bool(args.write_policy),
            )
    except BadInput as error:
        if not has_coordinator:
            raise
        say(str(error))
        raise CannotJoin(str(error)) from error
    sys.stdout.write(describe(preview))
    require_output()
    if file := args.write_policy:
        try:
            with atomic_file(file) as draft:
                draft.write_text(draft_policy(preview, file.absolute().parent), encoding="utf-8")
        except OSError as error:
            raise BadInput(f"--write-policy {file}: cannot be written ({error.strerror})") from error
        say(f"wrote {file}; review it, and join with --site-policy {file}")
    return 0


def _ask_for_run(invitation: Invitation, address: str, wait_wall_s: float) -> Welcome:
    url = parse_address(address, "--coordinator") if address else invitation.coordinator
    try:
        answer = from_coordinator(ask_coordinator(url, invitation.key, ASK_EXPERIMENT, wait_wall_s))
    except FrameError:
        answer = None
    if isinstance(answer, Welcome):
        return answer
    if isinstance(answer, Refuse) and answer.protocol == PROTOCOL_VERSION:
        raise BadInput(f"the coordinator at {url} refused: {answer.reason}")
    raise BadInput(
        f"{url}: the coordinator did not send its experiment; install the same release on all hosts"
    )


def _read_run(invitation: PeerInvitation, file: Path) -> Welcome:
    from hearsay.standalone.invited import read_contents  # it loads torch

    experiment, schema = read_contents(invitation, file)
    return Welcome(
        run_id=invitation.run_id,
        correction_epoch=0,
        device=invitation.device,
        incarnation=0,
        experiment=experiment,
        run_dir="",
        start_schema=schema,
        written_paths=invitation.written_paths,
    )


if __name__ == "__main__":
    tolerate_lost_output()
    stand_in_for_account()
    try:
        sys.exit(exit_code_of(dry_run, "hearsay"))
    except KeyboardInterrupt:
        sys.exit(EXIT_SIGNAL + signal.SIGINT)
