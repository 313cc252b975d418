"""Progress lines of a device that a user has started in the foreground."""

from collections.abc import Mapping
from contextlib import suppress
from math import isfinite
from time import monotonic

from node.host.addresses import look_up, own_address
from protocol.errors import RunError
from protocol.host.notes import say
from protocol.host.status import own_status
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.from_device import Report
from protocol.wording import name_devices

LINE_WALL_S = 2.0
"""Least time between two lines, the last one apart."""
MIN_WAIT_SHARE = 0.3
MIN_WAIT_WALL_S = 5.0
"""A site says how long it has waited if that is this share of its rounds' time, and this many seconds."""


def say_waiting(stages_wall_s: Mapping[str, float]) -> None:
    """Say how long this site has waited in all its rounds, if that matters; it cannot know for what."""
    wait_wall_s = stages_wall_s["wait"]
    wall_s = sum(stages_wall_s.values())
    if wait_wall_s >= max(MIN_WAIT_WALL_S, MIN_WAIT_SHARE * wall_s):
        say(
            f"this site waited for other sites or for links in {wait_wall_s / wall_s:.0%} of its rounds' "
            f"{wall_s:,.0f} s; the summary of the run (hearsay report) has the details"
        )


class SiteProgress:
    """Prints the rounds of one device, and what happens to its coordinator and its address."""

    def __init__(self, welcome: Welcome) -> None:
        self._welcome = welcome
        self._status = own_status()  # another thread may notice that the coordinator is gone
        self._printed_s = float("-inf")
        self._towards = self._address = ""
        """The coordinator's address, and that of this host on the route to it."""

    def joined(self, coordinator_host: str = "") -> None:
        """Say what the device does before its first round."""
        welcome, experiment = self._welcome, self._welcome.experiment
        if experiment.is_evaluation:
            then = "evaluating the model of an earlier run"
        elif welcome.is_running:
            then = "copying the model of a neighbour, since training has already started"
        elif experiment.has_late_devices:
            then = f"starting as soon as {experiment.start_devices} of them are ready"
            then += ", including the server on device 0" * bool(experiment.aggregation.num_servers)
        else:
            then = "waiting for the other sites"
        say(
            f"joined run {welcome.run_id} as device {welcome.device} of {experiment.devices}; reading data, "
            f"then {then}"
        )
        with suppress(OSError):  # resolved once: a name server may be out of reach later
            self._towards = str(look_up(coordinator_host)[1][0]) if coordinator_host else ""
        self._look_at_address()

    def coordinator_changed(self, is_absent: bool) -> None:
        """Say that the coordinator is gone, or back."""
        self._status.update(coordinator_connected=not is_absent)
        self._look_at_address()
        grace_s = self._welcome.experiment.runtime.coordinator_grace_s
        limit = f" for up to {grace_s:g} s (runtime.coordinator_grace_s)" if isfinite(grace_s) else ""
        gone = f"the coordinator is down or unreachable; training continues without it{limit}"
        say(gone if is_absent else "the coordinator is back")

    def report(self, report: Report) -> None:
        """Print a round, if a line is due."""
        done, rounds = report.round + 1, self._welcome.experiment.rounds
        if done < rounds and monotonic() - self._printed_s < LINE_WALL_S:
            return
        self._printed_s = monotonic()
        self._look_at_address()
        values = ({} if report.loss is None else {"loss": report.loss}) | report.metrics
        parts = [
            f"round {done}/{rounds}" if rounds else "evaluated",
            *(f"{name} {value:.4g}" for name, value in values.items()),
        ]
        if missing := [device for device, link in report.links.items() if link.missing]:
            parts.append(f"no frame from {name_devices(missing)}")
        say(", ".join(parts))

    def _look_at_address(self) -> None:
        if not self._towards:
            return
        with suppress(RunError):  # without a route there is no new address yet
            before, self._address = self._address, own_address(self._towards)
            if before and before != self._address:
                say(
                    f"this host's address has changed from {before} to {self._address}; links are reconnected"
                )
