"""Completes the log of a run whose devices went on without a coordinator, once they have ended."""

from pathlib import Path

from coordinator.results.folder.round_log import RoundLog
from coordinator.results.folder.run_folder import RunFolder, has_living_devices
from coordinator.results.log.events import CoordinatorLost, Ended, Finished, Left, closing_events, sum_by_way
from protocol.errors import FrameError
from protocol.host.storage.unsent import UNSENT, take_unsent
from protocol.wire.messages.from_device import Done, Report, Scored, from_device


def add_late_reports(path: Path) -> None:
    """Add the messages that devices left in the run folder, and the end of the run if all had finished.

    Raises BadInput if the run goes on with a coordinator.
    """
    if not (path / UNSENT).is_dir() or has_living_devices(path):
        return
    with RunFolder.join(path) as folder:
        run, rounds = folder.history, RoundLog(folder.history, folder.record)
        finished = {event.device for event in run.left} | run.finished.keys()
        ends = {}
        if not run.has_ended:
            folder.record(CoordinatorLost(rounds=run.num_measured))
        for device, line, sample in take_unsent(folder.path):
            try:
                message = from_device(line)
            except FrameError:  # the disk was full
                continue
            if isinstance(message, Done):
                ends[device] = message
                for event in closing_events(device, message):
                    folder.record(event)
            match message:
                case Report():
                    rounds.add(message, line, sample)
                case Scored():
                    folder.record(message)
                case Done(was_stopped=False) if folder.experiment.has_script and device not in finished:
                    folder.record(Finished(device=device, rounds=message.rounds, epochs=message.epochs))
                    rounds.lose(device)
                    finished.add(device)
                case Done() if message.why_early and device not in finished:
                    folder.record(Left(device=device, rounds=message.rounds, reason=message.why_early))
                    rounds.lose(device)
                    finished.add(device)
                case Done() if message.rounds == folder.experiment.rounds:
                    finished.add(device)
        if finished >= set(run.survivors):
            folder.record(
                Ended(
                    how="finished",
                    rounds=tuple(device.last_round + 1 for device in run.devices),
                    wall_s=run.ended.wall_s,
                    without_model=tuple(device for device in sorted(ends) if ends[device].lacks_model),
                    large_payload_bytes=sum_by_way(done.large_payload_bytes for done in ends.values()),
                )
            )
            folder.keep_last_checkpoints()
        folder.log.write_rest()
