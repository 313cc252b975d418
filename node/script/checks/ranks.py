"""Checks that the ranks of a device stay consistent, if each of them exchanges its own tensors."""

from contextlib import suppress
from threading import Event

from node.control.control import Terminated
from node.records.outputs import PendingReport
from node.script.checks.replicas import Replicas
from node.script.group import Group
from node.script.model import ScriptModel
from protocol.errors import HearsayError, RunError

_TERMINATED = -1
"""Stands in for the hash of a rank that leaves after SIGTERM."""


class RankChecks:
    """One rank's part in the comparisons, which all ranks must make together.

    `with checks:` encloses exchanges, after which the ranks must have the same result, or all leave.
    """

    def __init__(self, group: Group, model: ScriptModel, device: int, terminated: Event) -> None:
        self._terminated = terminated
        self.group = group
        self._device = device
        self._replicas = Replicas(model.local_module, model.roles.parameters)
        self._mixed = 0
        """A hash of what each round so far has mixed."""

    def compare_replicas(self) -> None:
        """Warn if the local steps have left the ranks with different parameters."""
        if self.group.size > 1:
            self._replicas.compare(self.group.gather_rows(self._replicas.end_round()))

    def add_round(self, round_: int, pending: PendingReport) -> None:
        """Record what an exchange has mixed."""
        if self.group.size > 1:
            self._mixed = hash((self._mixed, round_, self._what_was_mixed(pending))) % 2**52

    def __enter__(self) -> None:
        """Begin the exchanges."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Compare the results. A rank that was terminated takes part, since its script may go on to save."""
        if error is None:
            self._compare_exchanges()
        elif isinstance(error, HearsayError) and self._terminated.is_set():
            with suppress(RuntimeError):  # the signal has ended another rank
                self.group.gather(_TERMINATED)

    def _compare_exchanges(self) -> None:
        """Raise RunError if a fault has left the ranks of this device with parts of different averages."""
        found = set(self.group.gather(self._mixed))
        if _TERMINATED in found:
            self._terminated.set()
            raise Terminated("terminated")
        if len(found) > 1:
            raise RunError(
                f"the ranks of device {self._device} have mixed different neighbours or "
                "buckets; make the same calls on all ranks, and raise runtime.liveness_wall_s after a stall"
            )

    def _what_was_mixed(self, pending: PendingReport) -> object:
        """Return what the ranks must agree on; DDP never repairs replicas that lack different buckets."""
        report = pending.build({})
        senders = frozenset(sender for _, sender, _ in report.sources or ())
        if self.group.is_sharded:
            return senders
        lost = frozenset((n, link.packets_lost) for n, link in report.links.items() if link.packets_lost)
        return senders, lost, report.averaged.blocks_kept if report.averaged else 0
