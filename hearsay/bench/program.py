"""Runs another program of a measurement, and returns its output."""

from collections.abc import Mapping, Sequence

from coordinator.control.interrupt import Interrupt
from coordinator.launch.resources.programs import Command, Commands
from protocol.errors import RunError


def output_of(
    name: str,
    command: Sequence[str],
    interrupt: Interrupt,
    *,
    timeout_wall_s: float,
    variables: Mapping[str, str] | None = None,
) -> str:
    """Run a command and return its output; raises Interrupted, or RunError if it fails or takes too long.

    name: what errors call it. variables: environment variables, over those of this process.
    """
    with Commands.started({name: Command(tuple(command), timeout_wall_s, variables or {})}) as running:
        answer = running.answers(interrupt).get(name)
    if answer is None or answer.fault:
        raise RunError(f"{name} failed: {answer.fault if answer else f'{command[0]} cannot be started'}")
    return answer.stdout
