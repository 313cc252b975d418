"""Follows the rounds of a site for `hearsay status`."""

from time import monotonic, time

from node.records.outputs import Reporter
from node.rounds.features.outage_watch import OutageWatch
from protocol.host.status import StatusKeeper
from protocol.wire.messages.from_device import Report

MIN_STALL_WALL_S = 60.0


def follow_rounds(keeper: StatusKeeper, watch: OutageWatch, reporter: Reporter) -> None:
    """Keep the status of a site up to date from its first round on."""
    control, outage = watch.control, watch.outage
    limit_s = max(MIN_STALL_WALL_S, 4 * watch.runtime.liveness_wall_s)
    num_checks, checked_s = -1, 0.0

    def add(report: Report) -> None:
        heard = {device: time() for device, link in report.links.items() if link.missing in ("", "air")}
        before = keeper.status
        keeper.update(
            round=report.round + 1,
            metrics=before.metrics | report.metrics,
            heard_time_s=before.heard_time_s | heard,
        )

    def observe() -> dict[str, object]:
        nonlocal num_checks, checked_s
        if keeper.status.state != "training":
            return {}
        if num_checks != control.num_checks:
            num_checks, checked_s = control.num_checks, monotonic()
        if monotonic() > checked_s + limit_s:
            return {"state": "unresponsive", "detail": f"training has not advanced for {limit_s:g} s"}
        if watch.is_isolated:
            return {"state": "isolated", "detail": f"no frame since round {outage.first_round}"}
        return {}

    earlier = {device: keeper.status.heard_time_s.get(device) for device in watch.peers.neighbours}
    keeper.update(state="training", detail="", heard_time_s=earlier)
    reporter.on_report, keeper.observe = add, observe
