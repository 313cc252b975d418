"""Progress lines of a device that a user has started in the foreground."""

import sys
from time import monotonic

from protocol.wire.messages import Report, Welcome

LINE_WALL_S = 2.0
"""Least time between two lines, the last one apart."""


class SiteProgress:
    """Prints the rounds of one device."""

    def __init__(self, welcome: Welcome) -> None:
        self._welcome = welcome
        self._printed_s = float("-inf")

    def joined(self) -> None:
        """Say what the device does before its first round."""
        welcome = self._welcome
        sys.stderr.write(
            f"hearsay: joined run {welcome.run_id} as device {welcome.device} of "
            f"{welcome.experiment.devices}; reading data, then waiting for the other sites\n"
        )

    def report(self, report: Report) -> None:
        """Print a round, if a line is due."""
        done, rounds = report.round + 1, self._welcome.experiment.rounds
        if done < rounds and monotonic() - self._printed_s < LINE_WALL_S:
            return
        self._printed_s = monotonic()
        values = ({} if report.loss is None else {"loss": report.loss}) | report.metrics
        parts = [f"round {done}/{rounds}", *(f"{name} {value:.4g}" for name, value in values.items())]
        if missing := [str(device) for device, link in report.links.items() if link.missing]:
            parts.append(f"no frame from device {' and '.join(missing)}")
        sys.stderr.write(f"hearsay: {', '.join(parts)}\n")
