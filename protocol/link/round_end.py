"""When a round of a changing graph ends at the earliest.

Devices that are alone or asleep wait for nobody, and a pair waits only for itself. Without a common length of
rounds their clocks would drift apart, and sleep would take no time.
"""

from protocol.link.medium_access import Access


def round_end_s(access: Access, start_air_s: float, *, compute_s: float, num_steps: int) -> float:
    """Return the end of a round without retransmissions; compute_s: local steps of the slowest device."""
    end_air_s = start_air_s + compute_s
    for _ in range(num_steps):
        end_air_s = access.data_start_s(end_air_s, 0, 0) + access.attempt_s
    return end_air_s
