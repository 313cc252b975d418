"""Keeps a restarted script from training the common model after the loops of its neighbours have ended."""
# See docs/decisions/scripts.md#resumed-scripts

from node.rounds.averager import Averager
from node.script.local_steps import LocalSteps
from protocol.host.notes import warn


class Overrun:
    """The part of a restarted script's loop that outlasts those of its neighbours.

    A script that repeats its loop from the start has more steps left than the others. While all neighbours
    wait in a collective call or have finished, its steps do not count, and it exchanges nothing.
    """

    def __init__(self, averager: Averager, steps: LocalSteps) -> None:
        self._averager = averager
        self._steps = steps
        self.num_rounds = 0
        """The rounds of such steps since the last exchange; a loop over `peer.round` needs them to end."""
        self._has_warned = False

    def drop_steps(self) -> bool:
        """Undo the steps of this round, and let the script rest, if no neighbour trains; say whether so."""
        averager = self._averager
        averager.membership.handle_news()
        averager.peers.drain()
        if not averager.collective.reducer.have_neighbours_ended():
            return False
        if not self._has_warned:
            self._has_warned = True
            warn(
                "a restarted script has outlasted the loops of its neighbours, so its further steps do not "
                "count; to save that time, let the loop skip peer.round rounds"
            )
        self._steps.drop_()
        return True
