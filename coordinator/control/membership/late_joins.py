"""Devices that are not ready when a run starts (`runtime.start_devices`).

From the start on they count as lost, so that they join as a lost device returns. No death is logged.
"""
# See docs/decisions/failures.md#late-devices

from bisect import insort
from collections.abc import Sequence
from statistics import fmean

from coordinator.control.member import Member, State
from coordinator.results.folder.resume_point import ResumePoint
from protocol.host.loss import Loss
from protocol.wire.file_transfer import DEVICE_ID_BYTES

ABSENT = Loss("has not joined")


def add_absent(members: list[Member], num_devices: int, point: ResumePoint, now_s: float) -> list[Member]:
    """Give each device a place among the members; mark those that are not ready, and return them."""
    for member in members:
        if member.ready is None:
            member.miss_start(ABSENT, now_s)
    for device in set(range(num_devices)) - {member.device for member in members}:
        member = Member(device, device.to_bytes(DEVICE_ID_BYTES), 0, "", now_s, state=State.LOST, lost=ABSENT)
        member.spent_j = point.spent_j.get(device, 0.0)
        insort(members, member, key=lambda m: m.device)
    absent = [member for member in members if member.ready is None]
    for member in absent:
        resume = point.devices.get(member.device)
        member.rounds = resume.rounds if resume and resume.checkpoint else 0
    return absent


def with_estimates(num_samples: Sequence[int]) -> list[int]:
    """Return the training samples of each device, with the mean of the others where 0 means unknown."""
    mean = round(fmean([number for number in num_samples if number] or [1]))
    return [number or mean for number in num_samples]
