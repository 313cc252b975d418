"""The warning of a plan, and of a run, that random access loses many packets."""

from collections.abc import Iterator

from protocol.experiment.experiment import Experiment

MANY_COLLISIONS = 0.29
"""Share of collided packets above which most are lost in one of the two directions of a link."""


def collision_warnings(experiment: Experiment, collided: float | None) -> Iterator[str]:
    """Yield a warning with remedies if the expected share of collided packets is high."""
    radio = experiment.radio
    if collided is None or collided <= MANY_COLLISIONS:
        return
    has_server = experiment.aggregation.kind == "server"  # its clients send unicast
    is_broadcast = radio.cast == "broadcast" and not has_server
    again = "set radio.cast = unicast" if is_broadcast else "raise radio.contention.max_repeats"
    rarer = (
        "lower radio.contention.send_probability"
        if radio.access == "aloha"
        else "raise radio.contention.window_min"
    )
    has_hidden = radio.access == "csma" and not has_server and not radio.senses_power
    hidden = "; devices sense only their neighbours in the graph" if has_hidden else ""
    causes = "collisions and undetected signals" if radio.senses_power else "collisions"
    if radio.assesses_channel:
        causes = "collisions, undetected signals and a busy channel"
        again = "raise radio.contention.max_backoffs"
    yield (
        f"radio.access = {radio.access}: {causes} destroy about {collided:.0%} of the packets{hidden}; "
        f"{again}, {rarer}, or set radio.access = tdma"
    )
