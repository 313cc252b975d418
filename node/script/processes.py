"""Joins a run as the only process of a device, as its first rank, or as one of its other ranks."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from threading import Event

from node.control.supervisor import Supervisor
from node.lifecycle.connecting import Session
from node.script.device import run_script
from node.script.first_rank.link import RankLink
from node.script.first_rank.rounds import RankRounds
from node.script.joining import JoinArguments, RunInfo
from node.script.rounds import ScriptRounds


@contextmanager
def join_run(
    connection: AbstractContextManager[Session[Supervisor]],
    link: AbstractContextManager[RankLink] | None,
    arguments: JoinArguments,
    terminated: Event,
) -> Iterator[tuple[ScriptRounds | RankRounds, RunInfo]]:
    """Yield the rounds of this process, and leave the run afterwards.

    Args:
        connection: Opens the session of the device.
        link: Connects the ranks of the device, if only the first of them takes part in the run.
        arguments: Those of `join`.
        terminated: The event that ends the waits of the session.
    """
    if link is None:
        with connection as session, run_script(session, arguments, terminated, None) as rounds:
            yield rounds, RunInfo.of(session)
        return
    with ExitStack() as stack:
        ranks = RankRounds(stack.enter_context(link), arguments, terminated)
        ranks.meet()
        if ranks.group.rank == 0:
            session = stack.enter_context(connection)
            rounds = stack.enter_context(run_script(session, arguments, terminated, ranks))
            ranks.lead(rounds, RunInfo.of(session))
        with ranks.training():
            yield ranks, ranks.info
