"""Restores the devices of a run from its event log, for a coordinator that replaces a dead one."""

from coordinator.control.member import Member, State
from coordinator.control.members import Members
from coordinator.control.membership.late_joins import ABSENT
from coordinator.results.history.energy_totals import by_device
from coordinator.results.history.history import History
from protocol.host.loss import Loss
from protocol.wire.file_transfer import DEVICE_ID_BYTES


def restore_members_(members: Members, run: History, now_s: float) -> None:
    """Add each device in the state that the log gives it; those that live will rejoin."""
    lost = dict.fromkeys(run.absent, ABSENT) | {
        event.device: Loss(event.reason, event.cause) for event in run.died
    }
    left = {event.device: event.reason for event in run.left}
    for device, (totals, joules) in enumerate(zip(run.devices, by_device(run.devices), strict=True)):
        member = Member(device, b"", run.pids[device], "", now_s, state=State.EXPECTED)
        member.incarnation = run.incarnations[device]
        members.connect(member, device.to_bytes(DEVICE_ID_BYTES), member.pid, member.host)
        member.spent_j, member.rounds = joules.total, totals.last_round + 1
        if device in lost:
            member.lose(lost[device])
        elif device in left or device in run.finished:
            member.finish(left.get(device, ""))
        members.append(member)
