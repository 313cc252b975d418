"""The rounds of a device whose local steps are a user's script: `ScriptRounds.step`."""
# See docs/decisions/scripts.md#one-round-for-both-loops

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from operator import gt
from threading import Event
from typing import Any

import torch

from node.aggregation.aggregator import Outcome
from node.aggregation.collective.calls import Call, Meeting
from node.aggregation.correction import steps_scale
from node.control.control import Leave, Terminated
from node.host.checkpoint import Forms, State, forms_of, plain_state
from node.learning.task import numbers_in
from node.records.outputs import LocalUpdate, Reporter
from node.rounds.averager import Averager
from node.rounds.planner import LocalWork
from node.script.beginning import Beginning, announce_late
from node.script.calls import CALL_NAMES, IN_EPOCHS, ScriptCalls, require_exact_average
from node.script.checks.checks import Checks
from node.script.checks.ranks import RankChecks
from node.script.epochs.stored import ALL_CUT
from node.script.final_weights import FinalWeights
from node.script.first_step import FirstStep
from node.script.group import Group
from node.script.heartbeat_thread import HeartbeatThread
from node.script.local_steps import LocalSteps
from node.script.long_waits import LongWaits
from node.script.model import ScriptModel
from node.script.opening import Opening
from node.script.overrun import Overrun
from node.script.plain_torch import plain_torch
from node.script.reports import DelayedReports
from node.script.saved_state import read_state, require_own_state, state_settings
from node.script.snapshot import snapshot
from node.script.start_terms import StartTerms
from node.script.stored_model import StoredModel
from node.transport.transport import PeerLost
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import server_assigns_work
from protocol.host.notes import say, warn
from protocol.host.progress import on_progress
from protocol.wire.notice import Activity, Notice, Position
from protocol.wire.training_metrics import split_metrics

MAX_SHARE_HELD = 1 / 3
"""Share of the rounds so far for which the correction of a waiting device may hold the others back."""


class ScriptRounds:
    """Counts the steps of a script, and ends a round after every `training.local_steps` of them."""

    def __init__(
        self,
        experiment: Experiment,
        averager: Averager,
        model: ScriptModel,
        steps: LocalSteps,
        reporter: Reporter,
        checks: Checks,
        stored: StoredModel,
        group: Group,
        terminated: Event,
    ) -> None:
        self._experiment = experiment
        self._averager = averager
        self._model = model
        self._steps = steps
        self._reports = DelayedReports(reporter)
        self._opening = Opening(experiment, averager)
        self._is_client = 0 < experiment.aggregation.num_servers <= averager.peers.device
        self._is_stale = False
        """Whether this is a client to which the server has not sent its newest model."""
        self._has_explained_metrics = False
        self._has_rested = False
        """Whether the device has rested throughout the last round, which then has no training loss."""
        self.group = group
        self._terminated = terminated
        self._ranks = RankChecks(group, model, averager.peers.device, terminated)
        self._waits = LongWaits(averager)
        self._heartbeat_thread = HeartbeatThread(
            self._attend, self._waits.check, experiment.runtime.heartbeat_wall_s / 2
        )
        self._heartbeats = on_progress(averager.heartbeats.advance)
        self.rounds_done = 0
        self._opened_round = -1
        """The round whose start the local steps have kept; SIGTERM may come before the next one opens."""
        self._received: torch.Tensor | None = None
        """The model with which the device has joined a running run, until it has trained a round."""
        self._checks = checks
        self._steps_missed = 0
        self._num_followed = 0
        self._calls = ScriptCalls(
            averager.peers.device, averager.collective.reducer, self._meet, self._follow
        )
        self._final_weights: FinalWeights | None = None
        self._closed_at: int | None = None
        self._scored_after: dict[str, int] | None = None
        """That field of the last report, once the model is final."""
        self._beginning: Beginning | None = None
        """None after the first exchange, and on a device that joins a running run."""
        self._late_terms: StartTerms | None = None
        """What such a device tells its neighbours before its first exchange."""
        self._new_forms: Forms = {}
        """The tensors in the state of a new peer."""
        self._writes_at_join: list[int] = []
        self.first_step: FirstStep | None = None
        """It calls `before_first_step`, unless several ranks have to do so together."""
        self.save: Callable[[], object] = tuple
        self.stored = stored
        self.open_epoch: tuple[int, int, int] | None = None
        """While `peer.epochs` loops: the epoch, the number of epochs, and the round at the epoch's start."""
        self._announced_steps: int | None = None
        """What a call of `peer.epochs` announces in place of the device's steps."""
        self.overrun: Overrun | None = None
        """Drops the steps of a restarted script after its neighbours have ended; None for other scripts."""

    @property
    def round(self) -> int:
        """The value of `peer.round`: the exchanged rounds, and those that a restarted script has dropped."""
        dropped = self.overrun.num_rounds if self.overrun else 0
        return self.rounds_done - self.stored.uncounted_rounds + dropped

    def note_round_read(self) -> None:
        """Note that the script has read `peer.round`."""
        self.stored.watch.note_position()

    def on_first_rank(
        self, name: str, run: Callable[["ScriptRounds", list[float]], object], value: float = 0
    ) -> Any:  # noqa: ANN401
        """Return a function of these rounds and of the value of each rank, as `RankRounds` does."""
        return run(self, [value])

    def begin(self, round_: int, *, has_returned: bool, terms: StartTerms) -> None:
        """Begin the first round; raises Leave when the run is ended, as all methods do."""
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            self.rounds_done = round_
            if has_returned:
                self._late_terms = terms
            else:
                local_steps = self._experiment.training.nominal_local_steps
                self._beginning = Beginning(self._averager, self._model, terms, local_steps)
            self._begin_round()
            self._received = snapshot([self._model.x])[0] if has_returned else None
            self._new_forms = forms_of(self._state())
            self._writes_at_join = self._model.count_writes()

    def before_first_step(self) -> None:
        """Note that an optimiser is about to change the model for the first time; raises BadInput."""
        # A loaded checkpoint may have the same values as the stored model.
        if all(map(gt, self._model.count_writes(), self._writes_at_join)):
            self.stored.watch.note_position()
        with suppress(Leave), self._heartbeat_thread, plain_torch():  # the next call of the peer raises it
            self._accept_loaded_weights()
            self.stored.watch.before_first_step()

    def _accept_loaded_weights(self) -> None:
        if self._beginning and not self._beginning.has_checkpoint and self._checks.has_other_weights():
            self.stored.watch.note_position()
            self._beginning.accept_weights(self._steps.keep_start)
            self._steps.prepare_steps()
            self._checks.restart()

    def step(self, loss: torch.Tensor | float | None, num_samples: int | None) -> bool:
        """Count a local step; return whether it has ended a round."""
        if self._beginning and not (self.trains or self._steps.number) and self._checks.skips_steps:
            self.before_first_step()  # no optimiser will announce it in this round
        self.stored.watch.require_position()  # a script may train without an optimiser
        self.stored.watch.has_stepped = True
        self._steps.add(loss, num_samples)
        self._after_step()
        if self._steps.position < self._steps.per_round:
            try:
                self._heartbeat_thread.check()
            except Terminated:
                if self.group.size == 1:  # several ranks agree on it at the end of the round
                    raise
            return False
        self.stored.watch.add_round()
        self._ranks.compare_replicas()
        with self._ranks, self._heartbeat_thread, self._heartbeats, plain_torch():
            if self.overrun and self.overrun.drop_steps():
                self.overrun.num_rounds += 1
            else:
                self._end_full_round()
        return True

    def _after_step(self) -> None:
        """Do nothing; overlapped rounds apply an exchange here."""

    def apply_exchange(self) -> None:
        """Do nothing, since the script's model has the result of each exchange at once."""

    def _end_full_round(self) -> None:
        self._end_steps()
        # Neighbours that have stopped waiting for this device are ahead; it follows without steps.
        while self._averager.peers.can_catch_up(self.rounds_done):
            self._end_round()

    @property
    def is_last_step_due(self) -> bool:
        """Whether `training.local_wall_s` leaves time for only one more step in this round."""
        return self._steps.is_last_step_due

    def skip(self, max_steps: int) -> int:
        """Leave out up to so many steps of this round, but not its last one; return their number."""
        num_steps = max(0, min(max_steps, self._steps.per_round - self._steps.position - 1))
        self._steps.num_skipped += num_steps
        return num_steps

    @property
    def trains(self) -> bool:
        """Whether the next step counts."""
        return self._steps.trains

    @property
    def steps_in_round(self) -> int:
        """The local steps since the last exchange, taken or skipped."""
        return self._steps.position

    def add_losses(self, losses: Sequence[float]) -> None:
        """Record the losses of steps of this round that `step` is not given."""
        self._steps.losses += losses

    def log(self, metrics: Mapping[str, object]) -> None:
        """Add metrics to the last finished round, or else to the first; raises BadInput."""
        numbers = {k: v for one in metrics.items() for k, v in numbers_in(*one, "peer.log")}
        numbers, of_training = split_metrics(numbers)
        if self._has_rested:
            numbers.pop("loss", None)
        else:
            self._reports.metrics |= of_training  # like the loss, they describe steps and no single model
        if "loss" in numbers and (loss := self._steps.mean_loss([numbers.pop("loss")])) is not None:
            self._reports.fields["loss"] = loss
        if numbers:
            self._steps.interrupt()
        if numbers and self._is_stale:
            self._explain_missing_metrics()
        elif numbers:
            self._reports.metrics |= numbers
            if self._scored_after is None:
                self._checks.log(numbers)
            else:
                self._checks.log_after_end_(numbers, self._scored_after)

    def _explain_missing_metrics(self) -> None:
        if not self._has_explained_metrics:
            self._has_explained_metrics = True
            say(
                "metrics are not recorded while this client has an older model than the server; "
                "peer.average(exact=True) before an evaluation sends the newest one to all clients"
            )

    def average(self, *, exact: bool) -> Meeting | None:
        """End the round, and wait for all devices; raises BadInput if it cannot be exact."""
        if exact:
            require_exact_average(self._experiment)
        if self._steps.number:
            self._ranks.compare_replicas()
        with self._ranks, self._heartbeat_thread, self._heartbeats, plain_torch():
            self._calls.announce(Activity.COLLECTIVE)
            self._drop_overrun()
            if self._steps.number:
                self._end_steps()
            meeting = self._calls.call(Call.EXACT if exact else Call.AVERAGE)
            self._steps.take_up()
        self.stored.watch.add_average(self.rounds_done)
        return meeting

    def _drop_overrun(self) -> None:
        if self.overrun and self._steps.number:
            self.overrun.drop_steps()

    def mean(self, value: float) -> float:
        """Return the mean of a number over all devices."""
        first, *others = self.group.gather(value)
        value = sum(others, first) / (1 + len(others))
        self._steps.interrupt()
        with self._ranks, self._heartbeat_thread, self._heartbeats, plain_torch():
            self._calls.announce(Activity.COLLECTIVE)
            meeting = self._calls.call(Call.MEAN, value)
        return meeting.mean if meeting else value

    def close(self) -> None:
        """End an unfinished round, and take part in the closing rounds and the calls of other devices."""
        aggregation, reducer = self._experiment.aggregation, self._calls.reducer
        if self._closed_at == self.rounds_done and not self._steps.number:
            with suppress(Terminated):  # the model is final
                self._heartbeat_thread.check()
            return
        self._require_stored_epoch()
        with plain_torch():
            has_chosen = any(self.group.gather(any(self._checks.find_other_weights())))
        with self._ranks, self._heartbeat_thread, self._heartbeats, plain_torch():
            if not has_chosen:
                self._drop_overrun()
            stays = self._steps.number or aggregation.final_average or server_assigns_work(self._experiment)
            stays = stays or aggregation.is_secure  # sums wait for all devices
            self._calls.announce(Activity.COLLECTIVE if stays else Activity.FINISHED)
            if reducer.activity is Activity.FINISHED and aggregation.staleness_rounds:
                return  # the neighbours' rounds depend on the simulated time at which it leaves
            if has_chosen:
                self._model.gather_()
                self._final_weights = FinalWeights(self._model.x, self._checks.end(is_stopped=False))
            if self._steps.number:
                self._end_steps()
            try:
                if meeting := self._calls.call(Call.LEAVE):
                    self.stored.epochs.note_cut(meeting.cut)
            except Leave, PeerLost:  # between two exchanges, this script has its final model
                self.stored.epochs.note_cut(ALL_CUT)
                if aggregation.final_average or reducer.position.round > self.rounds_done:
                    raise
            self._closed_at = self.rounds_done

    def end_training(self) -> None:
        """Leave the neighbours and fix the final model; the last report still waits for metrics."""
        self.close()
        with self._heartbeat_thread, plain_torch():
            self._check_final_model(is_stopped=False)
            self._averager.end(self.rounds_done, leaves=True)
            self._model.fix_state()
            self.save()  # the script may be killed before it ends

    def end(self, *, is_stopped: bool) -> None:
        """Send the last report, and tell the neighbours that this device leaves, unless all are stopped."""
        self._heartbeat_thread.stop()
        with plain_torch():
            if is_stopped:
                self._store()
                if self._scored_after is None and (start := self._exchanged_x) is not self._model.x:
                    self._model.save_instead(start)  # the script's own model stays as it is
            if is_training := self._scored_after is None:
                self._check_final_model(is_stopped=is_stopped)
            self._reports.send()
            if self.rounds_done and not is_stopped:
                self._reports.warn_of_unsent_metrics()
            if is_training and not is_stopped:
                self._averager.end(self.rounds_done, leaves=True)

    def _check_final_model(self, *, is_stopped: bool) -> None:
        self._steps.stop()
        loaded = self._final_weights
        restored, self._scored_after = loaded.scores if loaded else self._checks.end(is_stopped=is_stopped)
        self._reports.fields["scored_after"] = self._scored_after
        self._reports.metrics |= restored
        if self._steps.num_not_finite > 2:
            warn("the last losses were infinite or NaN; check the data, or lower the learning rate")
        self._model.gather_()

    def _store(self) -> None:
        """Store the model for a resume, without the steps of this round if a copy from before them exists."""
        if not self._is_stale and self._scored_after is None:
            self.stored.save(self._averager, self.rounds_done, self._exchanged_x)

    @property
    def _exchanged_x(self) -> torch.Tensor:
        start = self._steps.start
        return self._model.x if start is None or self._opened_round != self.rounds_done else start

    def abandon(self, *, is_interrupted: bool = False) -> None:
        """End after an error, of which the supervisor informs the neighbours.

        is_interrupted: whether the run has failed, and not the script.
        """
        self._heartbeat_thread.stop()
        if is_interrupted:
            with plain_torch():
                self._store()
        self._steps.stop()
        self._reports.send()

    def state_dict(self) -> State:
        """Return all that the rounds depend on; the model's shared values are part of it."""
        if self._beginning and not self._steps.number and self._checks.is_idle:
            with suppress(Terminated), self._heartbeat_thread, plain_torch():
                self._accept_loaded_weights()
        self._steps.interrupt()
        self._model.gather_()
        with plain_torch():
            self.stored.note_own_checkpoint(self._averager, self.rounds_done, self._exchanged_x)
        return plain_state(self._state(), self._new_forms)

    def _state(self) -> State:
        state = {
            "model": self._model.layout_hash,
            "settings": state_settings(self._experiment),
            "device": self._averager.peers.device,
            "round": self.rounds_done,
            **self._steps.state_dict(),
            **self._opening.state_dict(),
        }
        return state | ({"shard": self.group.rank} if self.group.is_sharded else {})

    def load_state_dict(self, plain: Mapping[str, Any]) -> bool:
        """Continue from such a state, or return False if it is empty; raises BadInput if it does not fit."""
        if not plain:
            return False
        if (baseline := os.environ.get("HEARSAY_COMPARE")) and not self.stored.has_own_checkpoints:
            raise BadInput(
                f"peer.load_state_dict: the baseline {baseline} must start at round 0, not from the "
                "checkpoint of another run; move that away, or leave out --compare"
            )
        averager = self._averager
        model = self._model
        state = read_state(plain, self._experiment, model, self.group.rank)
        self.stored.watch.note_checkpoint()
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            model.gather_(trained=False)
            if self._received is not None:  # the run has gone on, and the neighbour's model is newer
                model.x.copy_(self._received)
                model.scatter_()
                self._checks.restart()
                return True
            require_own_state(state, self._experiment, averager.peers.device)
            self._load(state)
        return True

    def _load(self, state: State) -> None:
        self.stored.uncounted_rounds = 0
        if self._beginning:
            self._beginning.has_checkpoint = True
        self._begin_saved_round(state)
        self._load_steps(state)

    @property
    def has_returned(self) -> bool:
        """Whether the device has joined a running run, and has not trained since."""
        return self._received is not None

    def begin_epochs(self) -> None:
        """Prepare the calls and reports of `peer.epochs`."""
        self.overrun = None  # a restarted script gets the epoch of the others
        self._calls.announce(Activity.COLLECTIVE)
        self._reports.keep_recent()

    def attend_call(self) -> Meeting:
        """Follow the rounds without steps, and return the next meeting, in which this device asks nothing."""
        reducer = self._calls.reducer
        with self._announcing(0), self._ranks, self._heartbeat_thread, self._heartbeats, plain_torch():
            while True:
                meeting = self._meet(Call.LEAVE, 0.0)
                is_first_round = reducer.position.round == reducer.joined_round
                # The others may have made the calls of that round without this device.
                if isinstance(meeting, Meeting) and not (is_first_round and _is_idle(meeting)):
                    return meeting
                self._follow()

    def end_epoch(self, mark: int) -> Meeting:
        """Call `average`, and announce a mark in place of the steps."""
        with self._announcing(mark):
            meeting = self.average(exact=False)
        assert meeting is not None
        return meeting

    @contextmanager
    def _announcing(self, num_steps: int) -> Iterator[None]:
        self._announced_steps = num_steps
        try:
            yield
        finally:
            self._announced_steps = None

    @property
    def optimisers_in_use(self) -> list[torch.optim.Optimizer]:
        """Those that have changed averaged parameters."""
        return self._checks.optimisers_in_use

    def store_epoch(self, epoch: int) -> None:
        """Store all that the device's further rounds and results depend on."""
        self._steps.interrupt()
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            self._model.gather_(trained=False)
            reports = self._reports.state_dict()
            state = {
                "peer": self._state(),
                "reports": reports,
                "first_report": min((one["round"] for one in reports["all"]), default=self.rounds_done),
                "checks": self._checks.state_dict(),
                "call": self._calls.reducer.position.call,
                "steps_missed": self._steps_missed,
                "num_followed": self._num_followed,
                "has_rested": self._has_rested,
                "is_stale": self._is_stale,
            }
            self.stored.save_epoch(self._averager, epoch, self.rounds_done, state)

    def load_epoch(self) -> None:
        """Continue from the epoch that all devices have stored."""
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            state = self.stored.read_epoch_()
            self._model.gather_(trained=False)
            self._load(state["peer"])
            self._checks.load_state_dict(state["checks"])
            self._reports.load_state_dict(state["reports"], self._averager.radio.hardware)
            self._calls.reducer.move_to(Position(self.rounds_done, state["call"]))
            self._steps_missed = state["steps_missed"]
            self._num_followed = state["num_followed"]
            self._has_rested = state["has_rested"]
            self._is_stale = state["is_stale"]
            self._averager.peers.bytes_sent()  # those of this process's start belong to no round

    def _require_stored_epoch(self) -> None:
        """Refuse a script that would start from scratch, and so replace the stored epochs."""
        if self.stored.epochs.is_common:
            raise BadInput(
                f"the run was stopped after epoch {self.stored.epochs.newest} of peer.epochs, which this "
                "script has not called; resume with the script of the first start, or begin a new run"
            )

    def _load_steps(self, state: State) -> None:
        self._steps.load_state_dict(state)

    def _begin_saved_round(self, state: State) -> None:
        """Begin the round of a checkpoint again, from the model before its local steps."""
        opening = self._opening
        start = state["x"] if state["start"] is None else state["start"]
        is_open = opening.has_downlink and state["round"] == self.rounds_done  # a schedule is sent only once
        if not is_open:
            opening.load_parts(state)
            self.rounds_done = state["round"]
            self._model.x.copy_(start)
            self._begin_round()
        opening.load_calls(state)
        if opening.has_downlink:  # an exact average may have followed that downlink
            self._model.x.copy_(start)
            if not self.rounds_done:
                self._averager.start_anew()
            self._restart_round()

    def _begin_round(self) -> None:
        self._steps.begin_round(self._open_round())

    def _open_round(self) -> LocalWork:
        """Let the averager begin the round, and return the device's work in it."""
        averager, experiment = self._averager, self._experiment
        if any(fault.holds(self.rounds_done) for fault in experiment.fault):
            self._reports.send()  # the fault may kill this process
        averager.heartbeats.begin(self.rounds_done)
        work = (
            self._open_with_downlink()
            if self._opening.has_downlink
            else self._opening.begin_round(self.rounds_done)
        )
        self._is_stale = self._is_client and work.rests and self.rounds_done > 0
        if not self._is_stale:
            self.stored.save_if_due(averager, self.rounds_done)
        self._opened_round = self.rounds_done
        return work

    def _open_with_downlink(self) -> LocalWork:
        """Open a round in which the server's model arrives before the local steps."""
        if self._final_weights:
            self._final_weights.swap_out_()
        work = self._opening.begin_round(self.rounds_done)
        self._update_script_model_()
        self._checks.after_exact_average()
        return work

    def _meet(self, call: Call, value: float) -> Meeting | dict[int, Notice]:
        """Make one attempt at a collective call; its costs belong to the last round."""
        averager = self._averager
        model = self._model
        pending = self._reports.pending
        averager.peers.begin_exchange(self._calls.reducer.position)
        if call >= Call.EXACT:
            model.gather_(trained=False)
        num_steps = self.rounds_done * self._steps.per_round - self._steps_missed + self._steps.position
        if self.stored.epochs.is_used:
            num_steps = IN_EPOCHS + num_steps if self._announced_steps is None else self._announced_steps
        averager.watch.lap("train")
        self._waits.begin(CALL_NAMES[call])
        with self._opening.postponed():
            if self._steps.number:  # they belong to the open round
                averager.radio.meter.charge_wall_time()
            with averager.radio.reopening(pending.tally) if pending else nullcontext():
                averager.radio.meter.charge_wall_time()
                outcome = averager.collective.call(call, value, num_steps)
            if isinstance(outcome, Meeting) and (outcome.has_averaged or Call.MEAN in outcome.callers):
                self._reports.add_call(has_new_model=outcome.has_averaged)
        self._waits.end()
        averager.watch.lap("wait")
        if isinstance(outcome, Meeting) and outcome.has_averaged:
            self._is_stale = False
            self._restart_round()
            self._checks.after_exact_average()
            if self._final_weights and not self._final_weights.survive_exact_average():
                self._final_weights = None
        return outcome

    def _restart_round(self) -> None:
        self._model.scatter_()
        self._averager.restart_round(self.rounds_done)
        self._steps.keep_start()
        if not self.trains:
            self._steps.prepare_steps()

    def _follow(self) -> None:
        """Take part in a round of longer loops."""
        model, bias, experiment = self._model, self._averager.bias, self._experiment
        if self._final_weights and self._final_weights.swap_out_():
            self._restart_round()
        self._num_followed += 1
        is_long = not self._steps.number and self._num_followed > max(1, MAX_SHARE_HELD * self.rounds_done)
        sums_to_zero = (
            experiment.correction == "exact_diffusion" or experiment.aggregation.method == "gradient_tracking"
        )
        if is_long and sums_to_zero and bias is not None and self.trains:
            # Steps with a zero gradient. Without them, the others' biases grow to cancel their gradients.
            model.gather_(trained=False)
            model.parameters.detach().sub_(bias, alpha=steps_scale(experiment.training, 1))
            model.scatter_()
        self._end_steps()

    def _end_steps(self) -> None:
        """End the round with the steps so far, if any."""
        self._steps_missed += self._steps.per_round - self._steps.position
        if self._steps.number:
            self._num_followed = 0
        self._end_round()

    def _end_round(self) -> None:
        """Average the update of the local steps with those of other devices, and begin the next round."""
        trained = self._steps.summarise()
        self._reports.send()
        self._end_beginning()
        if self.overrun:
            self.overrun.num_rounds = 0
        learned = self._steps.finish_(self.rounds_done, trained)
        outcome = self._exchange(learned)
        self._update_script_model_()
        self._record(learned, outcome)
        self._begin_round()

    def _end_beginning(self) -> None:
        """Before the first exchange, settle which weights the script has started from."""
        if self._beginning:
            self._require_stored_epoch()
            if not self._steps.number and self._checks.is_idle:
                self._accept_loaded_weights()
            self._beginning.end(self.rounds_done)
            self._beginning = None
        if self._late_terms:
            announce_late(self._averager, self._late_terms, self.rounds_done)
            self._late_terms = None
        if self.first_step:
            self.first_step.remove()
            self.first_step = None

    def _exchange(self, learned: LocalUpdate) -> Outcome:
        """Let the averager end the round, while the heartbeat thread explains any long wait."""
        self._averager.peers.begin_exchange(self._calls.reducer.position)
        self._waits.begin("peer.step()")
        outcome = self._averager.end_round(self.rounds_done, learned)
        self._waits.end()
        return outcome

    def _update_script_model_(self) -> None:
        """Copy the result of an exchange from x into the script's tensors."""
        if self._final_weights:
            self._final_weights.swap_in_()
        self._model.scatter_()
        if self._steps.number:
            self._received = None
        elif self._received is not None:
            [self._received] = snapshot([self._model.x])
        self._averager.watch.lap("mix")  # this includes the correction

    def _record(self, learned: LocalUpdate, outcome: Outcome) -> None:
        """Count the round, prepare its report, and check its result."""
        pending = self._reports.prepare(self.rounds_done, learned, outcome)
        self.rounds_done += 1
        self._has_rested = not (learned.trained or self.trains)
        self._ranks.add_round(self.rounds_done, pending)
        if steps_hash := self._checks.after_exchange():
            self._reports.fields["steps_hash"] = steps_hash

    def _attend(self) -> None:
        self._averager.heartbeats.advance()
        self._averager.membership.handle_news()


def _is_idle(meeting: Meeting) -> bool:
    return not any(num_steps for num_steps, _ in meeting.callers.values())
