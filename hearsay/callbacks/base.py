"""The life cycle of a trainer in a run, whatever its library."""

import os
from collections.abc import Iterable, Mapping
from math import ceil, isnan
from multiprocessing import parent_process
from pathlib import Path
from typing import Any

import torch

from hearsay.callbacks.metrics import training_metrics
from hearsay.peer import NODE_VARIABLE, Peer, _in_one_line, explained, is_invitation, join
from node.script.shard_record import Position, shard_record
from node.script.trainer_facts import TrainerFacts, joining_with
from protocol.errors import BadInput
from protocol.host.notes import note, warn


class BaseCallback:
    """Joins and leaves the run, and gives the trainers of all devices the same metrics to decide by."""

    def __init__(
        self, file: str | os.PathLike[str] | None = None, *, keep_open: bool | None = None, **options: Any
    ) -> None:
        self._file, self._options, self._keeps_open = file, options, keep_open
        self.peer: Peer | None = None
        self._is_training = self._has_returned = self._agrees = self._had_run = self._is_spent = False
        self._agreed: dict[str, float] = {}
        self._steps_ahead = 0
        """The steps by which the checkpoint of a restarted trainer is ahead of the run."""
        self._ends_exactly = False
        """Whether the trainer ends with an EMA or SWA of its own, of which the devices take the mean."""

    def _join(
        self,
        model: torch.nn.Module,
        optimisers: list[torch.optim.Optimizer],
        *,
        decides: bool,
        num_ranks: int,
        has_checkpoint: bool,
        planned_steps: int | None = None,
        processor: object = None,
    ) -> Peer:
        """Join the run.

        Args:
            model: The model, in the trainer's wrapper if that has several processes.
            optimisers: Its optimisers.
            decides: Whether the trainer stops or chooses a model by a metric.
            num_ranks: The processes of the trainer.
            has_checkpoint: Whether it continues from a checkpoint of its own.
            planned_steps: The length of its whole loop, if that is known.
            processor: Its tokenizer, if it has one.
        """
        if self._is_spent:
            reason = (
                "training can start only once in a run; train all stages in one call, or in separate runs"
            )
            raise _in_one_line(BadInput(f"hearsay.{type(self).__name__}: {reason}"))
        if self.peer:
            self.peer.close()
        with explained():
            options = self._options_of_rank(model, num_ranks) if num_ranks > 1 else self._options
        # Trainers that decide by a metric wait for each other at every evaluation, so their steps may differ.
        with joining_with(TrainerFacts(None if decides else planned_steps, processor, has_checkpoint)):
            peer = self.peer = join(model, optimisers, self._file, **options)
        if num_ranks > 1 and (position := shard_record().joined):  # the trainer splits the data itself
            shard_record().take_position(Position(position.device, position.sharding))
        self._had_run = peer._rounds is not None
        self._is_spent = peer._has_coordinator  # which ends with its run
        self._is_training, self._has_returned = True, peer.round > 0
        self._agrees, self._agreed = decides and peer.num_devices > 1, {}
        if self._agrees and self._has_returned:
            warn("a restarted trainer may have missed evaluations, and then keeps a different best model")
        return peer

    def _options_of_rank(self, model: torch.nn.Module, num_ranks: int) -> dict[str, Any]:
        """Return the arguments of `join` for one of several processes; raises BadInput."""
        from node.script.group import find_group
        from node.script.weights import as_size

        where = f"hearsay.{type(self).__name__}"
        if not (os.environ.get(NODE_VARIABLE) or (self._file and is_invitation(Path(self._file)))):
            raise BadInput(
                f"{where}: a trainer with several processes already averages gradients, and is one device; "
                "pass the callback an invitation, or train in one process and start it with hearsay launch"
            )
        if (group := find_group(model)).size != num_ranks:
            raise BadInput(
                f"{where}: the model is neither in DDP nor in FSDP2; choose one of these strategies"
            )
        if (num_samples := self._options.get("num_samples")) is None:
            return self._options
        return self._options | {"num_samples": len(range(group.rank, as_size(num_samples), num_ranks))}

    def _steps_of_run(self, evaluation_steps: int) -> int:
        """Return the steps that the other devices have taken when this one returns; otherwise 0."""
        if not (self._has_returned and self.peer):
            return 0
        local_steps = self.peer._local_steps
        period = (self._agrees and evaluation_steps) or local_steps  # each evaluation has ended a round
        periods, rounds = divmod(self.peer.round, ceil(period / local_steps))
        return periods * period + rounds * local_steps

    def _rejoin_at(self, own_step: int, step_of_run: int) -> None:
        """Note where a trainer begins. Steps that it took before a restart count for the current round."""
        self._steps_ahead = max(0, own_step - step_of_run) if self._has_returned else 0

    def _is_last_step_due(self) -> bool:
        """Before a step, return whether the time of the round requires `_skip_steps`."""
        if self.peer and self._steps_ahead:
            self._steps_ahead -= self.peer._skip(self._steps_ahead)
        return self.peer is not None and self.peer._is_last_step_due

    def _skip_steps(self, steps_to_events: Iterable[int]) -> int:
        """Return how many steps the trainer must skip, so that the next one ends the round.

        A step after which the trainer evaluates, saves or stops is never skipped. So all devices do these
        things at the same steps, and in the same rounds.

        Args:
            steps_to_events: The steps that remain until each such event; 1 if it follows the next step.
        """
        assert self.peer is not None
        return self.peer._skip(min(steps_to_events, default=self.peer._local_steps) - 1)

    @property
    def _is_preempted(self) -> bool:
        return self.peer is not None and self.peer._is_preempted

    def _apply_exchange(self) -> None:
        """Before the model is evaluated or saved, give it the result of an overlapped exchange."""
        if self.peer:
            self.peer._apply_exchange()

    def _before_evaluation(self) -> None:
        if self._agrees and self.peer:
            # Decisions must rest on the server's model, which only the chosen clients have.
            self.peer.average(exact=self.peer._has_stale_clients and self.peer._can_average_exactly)

    def _agree(self, own: Mapping[str, float]) -> dict[str, float]:
        """Return the means of the monitored metrics over all devices.

        Once a device has finished, they keep their values: it could not choose a later model. They also do
        so for one evaluation if a secure mean has no result, as when a site has restarted.
        """
        if self._agrees and self.peer and own:
            share_finished = self.peer.mean(0.0)
            if share_finished > 0:
                self._agrees = False
                warn(
                    "another device has finished after fewer evaluations, so further ones count as no "
                    "improvement; give both the length of training and the evaluation interval in epochs, "
                    "or both in steps"
                )
            elif not isnan(share_finished):
                self._agreed |= {name: self.peer.mean(own[name]) for name in sorted(own)}
        return {name: self._agreed[name] for name in own if name in self._agreed}

    def _end_decisions(self) -> None:
        """Meet the other devices at their end, or at their next evaluation."""
        if self._agrees and self.peer:
            self._agrees = False
            self.peer.average()
            self.peer.mean(float(not self._has_returned))  # a restarted device has only estimated its step

    def _after_last_step(self) -> None:
        """Bring the closing exchange forward, so that the last evaluation and checkpoint have its model."""
        if self.peer and self._ends_exactly and not self._agrees:
            self.peer.average()
        elif self.peer and not self._agrees:
            self.peer._end_steps()

    def _log(self, metrics: Mapping[str, object]) -> None:
        if self.peer and not self.peer._is_closed:
            self.peer.log(**metrics)
        elif self._had_run and metrics and not self._is_preempted:
            note("this evaluation is not recorded, since the run has ended; give the callback keep_open=True")

    def _log_training(self, logged: Mapping[str, object]) -> None:
        if self._is_training and self._had_run:  # reading the values waits for the GPU
            self._log(training_metrics(logged))

    def _end_training(self) -> None:
        self._end_decisions()
        if self.peer and self._ends_exactly:
            self.peer.average(exact=True)
        self._is_training = False
        # The launcher waits for the script in any case. A child of multiprocessing runs no exit handlers.
        is_launched = bool(os.environ.get(NODE_VARIABLE)) and parent_process() is None
        if self.peer and (is_launched if self._keeps_open is None else self._keeps_open):
            self.peer._end_training()
        elif self.peer:
            self.peer.close()
