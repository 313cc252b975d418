"""The process into which `hearsay join` turns if its invitation names no coordinator."""

import argparse
import gc
import os
import sys
from dataclasses import replace
from pathlib import Path

from node.__main__ import Termination, exit_code_of
from node.control.control import Leave
from node.host.site_progress import SiteProgress
from protocol.errors import BadInput
from protocol.host.garbage import freeze_objects
from protocol.host.output import tolerate_lost_output
from protocol.host.status import keeping_status, own_status
from protocol.host.storage.user_folders import stand_in_for_account
from protocol.metrics import serving_metrics
from protocol.stored.remembered_policy import open_site_policy
from protocol.stored.site import status_folder
from protocol.wire.messages.from_device import Done


def run_site(arguments: list[str] | None = None) -> int:
    """Run the built-in device of an invitation, and return the exit code; raises HearsayError."""
    parser = argparse.ArgumentParser(prog="hearsay join")
    parser.add_argument("invitation", type=Path)
    parser.add_argument("--folder", type=Path)
    parser.add_argument("--port", type=int, default=0)
    parser.add_argument("--wait-wall-s", type=float)
    parser.add_argument("--site-policy", type=Path)
    parser.add_argument("--metrics", default="")
    args, terminated = parser.parse_args(arguments), Termination()
    with serving_metrics(args.metrics), keeping_status(status_folder(args.folder), Leave):
        return _run(args, terminated)


def _run(args: argparse.Namespace, terminated: Termination) -> int:
    gc.disable()  # collections would take a third of the time that torch needs to load
    from hearsay.standalone.invited import read_setup
    from hearsay.standalone.session import open_session
    from node.process import run_and_report

    freeze_objects()
    gc.enable()
    policy = open_site_policy(args.site_policy, args.folder)
    setup = read_setup(args.invitation, terminated, args.folder, args.port, policy)
    if setup.experiment.has_script:
        raise BadInput(
            f"{args.invitation}: its devices are scripts; run yours, with hearsay.join(model, optimiser, "
            f"{str(args.invitation)!r})"
        )
    with open_session(replace(setup, wait_wall_s=args.wait_wall_s)) as session:
        supervisor, place = session.supervisor, session.place
        past, done = supervisor.past, supervisor.past.done
        if past.ended_alone:
            if past.saved_rounds == setup.experiment.rounds:
                raise supervisor.no_run_left(f"device {setup.device} has done all rounds")
        elif done and done.parameters and _is_finished(done, setup.experiment.rounds):
            sys.stderr.write(f"hearsay: {setup.run_id} is finished; the model is in {place.folder}\n")
            own_status().update(state="finished", run_id=setup.run_id, device=setup.device, round=done.rounds)
            return 0
        progress = SiteProgress(session.welcome)
        progress.joined()
        supervisor.on_report = progress.report
        return run_and_report(session) or terminated.exit_code


def _is_finished(done: Done, planned_rounds: int) -> bool:
    """Return whether a device has nothing left to do; final rounds may still follow its last round."""
    return bool(done.why_early) or (done.rounds == planned_rounds and not done.was_stopped)


if __name__ == "__main__":
    tolerate_lost_output()
    stand_in_for_account()
    code = exit_code_of(run_site, "hearsay")
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)  # Python would unload torch first, which takes a second of processor time
