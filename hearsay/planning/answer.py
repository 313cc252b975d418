"""The first lines of `hearsay plan`: the time, energy and packet loss of a run, and what limits it."""

from collections.abc import Iterator

from hearsay.planning.plan_fields import PlanFields
from hearsay.planning.work import LIMITS
from protocol.data.epsilon_caveats import MARK
from protocol.wording import duration


def answer_lines(plan: PlanFields, *, retransmits: bool = False) -> Iterator[str]:
    """Yield a sentence for each prediction that applies to the run."""
    run = plan.run
    if plan.is_simulated:
        per_round = duration(mean_round_air_s(plan))
        yield f"The run takes {duration(run.air_s)} of simulated time, {per_round} per round."
        most_j = max(work.joules for work in run.devices)
        yield f"It uses {run.joules:.4g} J in total, and up to {most_j:.3g} J per device."
    else:
        yield "Time and energy are not simulated; `hearsay bench latency FILE` measures the time."
    if plan.has_radio:
        yield from _losses(plan, retransmits=retransmits)
    yield from _limits(plan)
    if plan.epsilon is not None:
        caveat = f" ({MARK})" if plan.epsilon_caveats else ""
        yield f"Epsilon is at most {plan.epsilon:.4g}{caveat}."


def _losses(plan: PlanFields, *, retransmits: bool) -> Iterator[str]:
    links = "uplinks" if plan.has_lossless_downlink else "links"
    mean = plan.packet_loss_mean
    worst = max(max(link.packet_loss) for link in plan.links)
    yield f"The {links} lose {mean:.2%} of their packets on average, and the worst {worst:.2%}."
    if plan.packet_loss_after_attempts is not None:
        yield f"After retransmissions, {plan.packet_loss_after_attempts:.2%} remain lost."
    elif retransmits:
        yield "These are the losses before retransmissions."
    if plan.packet_loss_either_direction is not None:
        yield f"Gossip omits the {plan.packet_loss_either_direction:.2%} that are lost in either direction."
    if plan.collided is not None:
        yield f"In addition, collisions destroy {plan.collided:.2%} of the packets."


def _limits(plan: PlanFields) -> Iterator[str]:
    run = plan.run
    if plan.has_radio and plan.aggregation and run.air_s:
        # An exchange that overlaps others may be longer than a round.
        share = min(plan.aggregation.air_s / mean_round_air_s(plan), 1)
        compute_s = max(
            work.local_steps_mean * own.local_step_air_s
            for work, own in zip(run.devices, plan.hardware, strict=True)
        )
        if not compute_s:
            yield "The plan counts no time for computing, so it cannot name the slower part."
        # With overlap, both may take most of a round.
        elif share >= 0.5 and plan.aggregation.air_s >= compute_s:
            yield f"The radio limits the speed: communication takes {share:.0%} of a round."
        else:
            yield f"Computation limits the speed: communication takes {share:.0%} of a round."
    if run.bottleneck is not None:
        yield f"The bottleneck is device {run.bottleneck} ({run.bottleneck_reason})."
    stops = [
        (work.rounds, k, LIMITS[work.stopped_by]) for k, work in enumerate(run.devices) if work.stopped_by
    ]
    if stops:
        rounds, device, budget = min(stops)
        yield (
            f"Budgets stop {len(stops)} of {plan.devices} devices early; device {device} runs out of "
            f"{budget} after {rounds} of {plan.rounds} rounds."
        )


def mean_round_air_s(plan: PlanFields) -> float:
    """Return the mean simulated time of the rounds that take place."""
    return plan.run.air_s / max(plan.run.rounds_taken(plan.rounds))
