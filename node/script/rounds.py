"""The rounds of a device whose local steps are a user's script: `ScriptRounds.step`."""
# See docs/decisions/0080-a-script-runs-the-same-round.md

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from math import isfinite
from pathlib import Path
from typing import Any

import torch
from torch.overrides import has_torch_function

from node.aggregation.collective.calls import Call, Meeting
from node.aggregation.correction import steps_scale
from node.averager import Averager
from node.control.control import Leave
from node.host.checkpoint import Forms, State, forms_of, from_plain_state, plain_state
from node.learning.task import numbers_in
from node.learning.training import Trained, processor_clock
from node.learning.update_weights import averages_exactly, scale_update_
from node.records.outputs import LocalUpdate, PendingReport, Reporter
from node.script.beginning import Beginning
from node.script.calls import CALL_NAMES, ScriptCalls, require_exact_average
from node.script.checks.checks import Checks
from node.script.checks.replicas import Replicas
from node.script.costs import StepCosts
from node.script.first_step import FirstStep
from node.script.group import Group
from node.script.heartbeat_thread import HeartbeatThread
from node.script.long_waits import LongWaits
from node.script.model import ScriptModel
from node.script.optimisers import BiasHook, has_bias
from node.script.snapshot import snapshot
from node.transport.transport import PeerLost
from protocol.errors import BadInput, RunError
from protocol.experiment.experiment import Experiment
from protocol.host.notes import warn
from protocol.host.progress import on_progress
from protocol.stored.version import refuse_newer
from protocol.wire.notice import Activity, Notice

MAX_SKIPPED = 20
"""Successive losses that may be infinite or NaN while the parameters stay finite; more are a divergence."""
MAX_SHARE_HELD = 1 / 3
"""Share of the rounds so far for which the correction of a waiting device may hold the others back."""


@dataclass
class _Steps:
    """The local steps of the current round so far."""

    began_s: float
    number: int = 0
    samples: int = 0
    losses: list[torch.Tensor | float] = field(default_factory=list)


class ScriptRounds:
    """Counts the steps of a script, and ends a round after every `training.local_steps` of them."""

    def __init__(
        self,
        experiment: Experiment,
        averager: Averager,
        model: ScriptModel,
        hook: BiasHook,
        reporter: Reporter,
        checks: Checks,
        *,
        costs: StepCosts,
        weight: float,
        group: Group,
    ) -> None:
        """weight: the factor of the device's updates, as in `Trainer.local_sgd`."""
        self._costs, self._weight, self.group = costs, weight, group
        self._replicas = Replicas(model.local_module, model.roles.parameters)
        self._mixed = 0
        """In a group, a hash of what each round so far has mixed."""
        self._experiment, self._averager, self._model, self._reporter = experiment, averager, model, reporter
        self._num_steps = experiment.training.nominal_local_steps
        self._hook = hook
        aggregation = experiment.aggregation
        only_mixes = aggregation.kind == "gossip" and aggregation.method == "mixing" and not experiment.attack
        is_plain = experiment.correction in ("none", "exact_diffusion") and (
            only_mixes or experiment.has_plain_messages
        )
        self._needs_start = (
            not is_plain
            or weight != 1
            or experiment.aggregation.kind == "server"
            or experiment.policy.is_active
        )
        self._waits = LongWaits(averager)
        self._heartbeat_thread = HeartbeatThread(
            self._attend, self._waits.check, experiment.runtime.heartbeat_wall_s / 2
        )
        self._heartbeats = on_progress(averager.heartbeats.advance)
        self._clock = processor_clock(experiment.device.compute)
        self.rounds_done = 0
        self._steps = _Steps(self._clock())
        self._pending: PendingReport | None = None
        """The report of the last round; it waits for the metrics that the script logs after that round."""
        self._metrics: dict[str, float] = {}
        self._own_start: torch.Tensor | None = None
        self._received: torch.Tensor | None = None
        """The model with which the device has joined a running run, until it has trained a round."""
        self._checks = checks
        self.inspect_loss = checks.classifier.inspect
        self._findings: dict[str, object] = {}
        """Fields that the pending report gets when it is sent."""
        self._num_skipped = self._steps_missed = self._num_followed = 0
        self._calls = ScriptCalls(
            averager.peers.device, averager.collective.reducer, self._meet, self._follow
        )
        self._chosen: torch.Tensor | None = None
        """Other weights that the script has loaded before leaving; the closing rounds do not change them."""
        self._scores: tuple[dict[str, float], dict[str, int]] | None = None
        """The result of `Checks.end` for those weights."""
        self._relayed: torch.Tensor | None = None
        """The last average, which they have replaced; sent in each round, they would pull all models back."""
        self._closed_at: int | None = None
        self._scored_after: dict[str, int] | None = None
        """That field of the last report, once the model is final."""
        self._beginning: Beginning | None = None
        """None after the first exchange, and on a device that joins a running run."""
        self._new_forms: Forms = {}
        """The tensors in the state of a new peer."""
        self.first_step: FirstStep | None = None
        """It calls `before_first_step`, unless several ranks have to do so together."""
        self.save: Callable[[], object] = tuple

    def begin(self, round_: int, *, has_returned: bool, compares_data: bool) -> None:
        """Begin the first round; raises Leave when the run is ended, as all methods do."""
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            self.rounds_done = round_
            self._received = snapshot([self._model.x])[0] if has_returned else None
            if not has_returned:
                self._beginning = Beginning(self._averager, self._model, compares_data=compares_data)
            self._begin_round()
            self._new_forms = forms_of(self._state())

    def before_first_step(self) -> None:
        """Note that an optimiser is about to change the model for the first time."""
        with suppress(Leave), self._heartbeat_thread, plain_torch():  # the next call of the peer raises it
            self._accept_loaded_weights()
            self._checks.before_first_step()

    def _accept_loaded_weights(self) -> None:
        if self._beginning and not self._beginning.has_checkpoint and self._checks.has_other_weights():
            self._beginning.accept_weights(self._keep_start)
            self._hook.begin_round(self._averager.bias, self._steps.number)
            self._checks.restart()

    def step(self, loss: torch.Tensor | float | None, num_samples: int | None) -> bool:
        """Count a local step; return whether it has ended a round."""
        steps = self._steps
        steps.number += 1
        num_samples = self._experiment.training.batch_size if num_samples is None else num_samples
        steps.samples += num_samples
        self._costs.step(num_samples)
        if loss is not None:
            steps.losses.append(loss.detach() if isinstance(loss, torch.Tensor) else loss)
            if steps.number == 1:
                self.inspect_loss(loss)
        self._checks.step(ends_round=steps.number >= self._num_steps)
        if steps.number < self._num_steps:
            self._heartbeat_thread.check()
            return False
        self._compare_replicas()
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            self._end_steps()
            # Neighbours that have stopped waiting for this device are ahead; it follows without steps.
            while self._averager.peers.can_catch_up(self.rounds_done):
                self._end_round(None)
        self._compare_ranks()
        return True

    @property
    def steps_in_round(self) -> int:
        """The local steps since the last exchange."""
        return self._steps.number

    def add_losses(self, losses: Sequence[float]) -> None:
        """Record the losses of steps of this round that `step` is not given."""
        self._steps.losses += losses

    def _compare_replicas(self) -> None:
        if self.group.size > 1 and self._steps.number:
            self._replicas.compare(self.group.gather_rows(self._replicas.end_round()))

    def _compare_ranks(self) -> None:
        """Raise RunError if a fault has left the ranks of this device with parts of different averages."""
        if len(set(self.group.gather(self._mixed))) > 1:
            raise RunError(
                f"the ranks of device {self._averager.peers.device} have mixed different neighbours or "
                "buckets; make the same calls on all ranks, and raise runtime.liveness_wall_s after a stall"
            )

    def log(self, metrics: Mapping[str, object]) -> None:
        """Add metrics to the last finished round, or else to the first; raises BadInput."""
        numbers = {k: v for one in metrics.items() for k, v in numbers_in(*one, "peer.log")}
        if "loss" in numbers and (loss := self._mean_loss([numbers.pop("loss")])) is not None:
            self._findings["loss"] = loss
        if numbers:
            self._metrics |= numbers
            if self._scored_after is None:
                self._checks.log(numbers)
            else:
                self._checks.log_after_end_(numbers, self._scored_after)

    def average(self, *, exact: bool) -> None:
        """End the round, and wait for all devices; raises BadInput if it cannot be exact."""
        if exact:
            require_exact_average(self._experiment)
        self._compare_replicas()
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            self._calls.announce(Activity.COLLECTIVE)
            if self._steps.number:
                self._end_steps()
            self._calls.call(Call.EXACT if exact else Call.AVERAGE)
        self._compare_ranks()

    def mean(self, value: float) -> float:
        """Return the mean of a number over all devices."""
        first, *others = self.group.gather(value)
        value = sum(others, first) / (1 + len(others))
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            self._calls.announce(Activity.COLLECTIVE)
            return self._calls.call(Call.MEAN, value)

    def close(self) -> None:
        """End an unfinished round, and take part in the closing rounds and the calls of other devices."""
        aggregation, peers, reducer = self._experiment.aggregation, self._averager.peers, self._calls.reducer
        if self._closed_at == self.rounds_done and not self._steps.number:
            self._heartbeat_thread.check()
            return
        with plain_torch():
            has_chosen = any(self.group.gather(any(self._checks.find_other_weights())))
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            stays = self._steps.number or aggregation.final_average
            self._calls.announce(Activity.COLLECTIVE if stays else Activity.FINISHED)
            if reducer.activity is Activity.FINISHED and aggregation.staleness_rounds:
                return  # the neighbours' rounds depend on the simulated time at which it leaves
            if has_chosen:
                self._model.gather_()
                self._chosen, self._scores = self._model.x.clone(), self._checks.end(is_stopped=False)
            elif self._steps.number and all(map(peers.is_gone, peers.neighbours)):
                self._checks.end(is_stopped=False)  # it warns if the last steps need an average
            if self._steps.number:
                self._end_steps()
            try:
                self._calls.call(Call.LEAVE)
            except (Leave, PeerLost):  # between two exchanges, this script has its final model
                if aggregation.final_average or reducer.position.round > self.rounds_done:
                    raise
            self._closed_at = self.rounds_done
        self._compare_ranks()

    def end_training(self) -> None:
        """Leave the neighbours and fix the final model; the last report still waits for metrics."""
        self.close()
        with self._heartbeat_thread, plain_torch():
            self._costs.stop()
            self._check_final_model(is_stopped=False)
            self._averager.end(self.rounds_done, leaves=True)
            self._model.fix_state()
            self.save()  # the script may be killed before it ends

    def end(self, *, is_stopped: bool) -> None:
        """Send the last report, and tell the neighbours that this device leaves, unless all are stopped."""
        self._heartbeat_thread.stop()
        with plain_torch():
            if is_training := self._scored_after is None:
                self._check_final_model(is_stopped=is_stopped)
            self._send_report()
            if is_training and not is_stopped:
                self._averager.end(self.rounds_done, leaves=True)

    def _check_final_model(self, *, is_stopped: bool) -> None:
        self._hook.remove()
        self._checks.remove()
        restored, self._scored_after = self._scores or self._checks.end(is_stopped=is_stopped)
        self._findings["scored_after"] = self._scored_after
        self._metrics |= restored
        if self._num_skipped > 2:
            warn("the last losses were infinite or NaN; check the data, or lower the learning rate")
        self._model.gather_()

    def abandon(self) -> None:
        """End after an error of the script, of which the supervisor informs the neighbours."""
        self._heartbeat_thread.stop()
        self._hook.remove()
        self._checks.remove()
        self._send_report()

    def state_dict(self) -> State:
        """Return all that the rounds depend on; the model's shared values are part of it."""
        if self._beginning and not self._steps.number and self._checks.is_idle:
            with self._heartbeat_thread, plain_torch():
                self._accept_loaded_weights()
        self._model.gather_()
        return plain_state(self._state(), self._new_forms)

    def _state(self) -> State:
        steps = self._steps
        state = {
            "model": self._model.layout_hash,
            "settings": self._state_settings,
            "device": self._averager.peers.device,
            "round": self.rounds_done,
            "steps": [steps.number, steps.samples, [float(loss) for loss in steps.losses]],
            "x": self._model.x,
            "start": self._start,
            "costs": self._costs.state_dict(),
            "parts": {name: part.state_dict() for name, part in self._averager.stateful_parts.items()},
        }
        return state | ({"shard": self.group.rank} if self.group.is_sharded else {})

    def load_state_dict(self, plain: Mapping[str, Any]) -> bool:
        """Continue from such a state, or return False if it is empty; raises BadInput if it does not fit."""
        if not plain:
            return False
        averager, model, state = self._averager, self._model, self._checked(plain)
        with self._heartbeat_thread, self._heartbeats, plain_torch():
            model.gather_(trained=False)
            if self._received is not None:  # the run has gone on, and the neighbour's model is newer
                model.x.copy_(self._received)
                model.scatter_()
                self._checks.restart()
                return True
            is_own = state["device"] == averager.peers.device
            if not is_own and (has_bias(self._experiment) or self._experiment.radio.kind == "analog"):
                raise BadInput(
                    f"peer.load_state_dict: device {averager.peers.device} got the state of device "
                    f"{state['device']}, but correction and link state are specific to a device; save one "
                    "state for each device, in a file or under a key of its own"
                )
            for name, part in averager.stateful_parts.items():
                if is_own or name == "radio":
                    part.load_state_dict(state["parts"][name])
            self.rounds_done = state["round"]
            if self._beginning:
                self._beginning.has_checkpoint = True
            model.x.copy_(state["x"] if state["start"] is None else state["start"])
            self._begin_round()
            model.x.copy_(state["x"])
            model.scatter_()
            self._checks.restart()
            self._steps = _Steps(self._clock(), *state["steps"])
            self._costs.load_state_dict(state.get("costs", {}))
            self._hook.begin_round(averager.bias, self._steps.number)
        return True

    @property
    def _state_settings(self) -> dict[str, str]:
        """The settings that decide what a state consists of."""
        experiment = self._experiment
        return {
            "devices": str(experiment.devices),
            "graph.kind": experiment.graph.kind.rpartition(":")[2],
            "codec": experiment.codec.model_dump_json(include={"bits", "share", "packet_bytes", "turns"}),
            "codec.kind": experiment.codec.kind.rpartition(":")[2],
            "radio.kind": experiment.radio.kind,
            "aggregation.kind": experiment.aggregation.kind,
            "aggregation.method": experiment.aggregation.method.rpartition(":")[2],
            "aggregation.correction": experiment.correction.rpartition(":")[2],
            "aggregation.staleness_rounds": str(experiment.aggregation.staleness_rounds),
        }

    def _checked(self, plain: Mapping[str, Any]) -> State:
        where = "peer.load_state_dict"
        try:
            refuse_newer(Path(where), plain["hearsay_format"])
            state = from_plain_state(plain, self._model.x.device)
            layout_hash, settings = state["model"], state["settings"]
        except (KeyError, TypeError, ValueError) as error:
            raise BadInput(
                f"{where}: this is not the state of a peer; pass the result of peer.state_dict()"
            ) from error
        if state.get("shard", self.group.rank) != self.group.rank:
            raise BadInput(
                f"{where}: rank {self.group.rank} got the shard of rank {state['shard']}; save "
                "one state for each peer.device and peer.rank"
            )
        if layout_hash != self._model.layout_hash and "shard" in state:
            raise BadInput(
                f"{where}: the state is a shard of another model or number of ranks; use those, "
                "or load only the model"
            )
        if layout_hash != self._model.layout_hash:
            raise BadInput(f"{where}: the state belongs to a model with different tensors; use that model")
        if changed := [key for key, value in self._state_settings.items() if settings.get(key) != value]:
            raise BadInput(
                f"{where}: {changed[0]} has changed since the state was saved; undo that, or load only the "
                f"model and begin with round 0"
            )
        return state

    def _begin_round(self) -> None:
        averager, experiment = self._averager, self._experiment
        if any(fault.holds(self.rounds_done) for fault in experiment.fault):
            self._send_report()  # the fault may kill this process
        averager.heartbeats.begin(self.rounds_done)
        averager.begin_round(self.rounds_done)
        self._keep_start()
        self._hook.begin_round(averager.bias)
        self._costs.listen()
        self._steps = _Steps(self._clock())

    def _keep_start(self) -> None:
        self._own_start = None  # frees the old copy first
        if self._needs_start and self._averager.start is None:
            self._own_start = self._model.x.clone()

    @property
    def _start(self) -> torch.Tensor | None:
        """The model at the start of the round, if more than the exchange at its end depends on it."""
        return self._averager.start if self._own_start is None else self._own_start

    def _meet(self, call: Call, value: float) -> Meeting | dict[int, Notice]:
        """Make one attempt at a collective call; its costs belong to the last round."""
        averager, model, pending = self._averager, self._model, self._pending
        averager.peers.begin_exchange(self._calls.reducer.position)
        if call >= Call.EXACT:
            model.gather_(trained=False)
        num_steps = self.rounds_done * self._num_steps - self._steps_missed + self._steps.number
        averager.watch.lap("train")
        self._waits.begin(CALL_NAMES[call])
        with averager.radio.reopening(pending.tally) if pending else nullcontext():
            outcome = averager.collective.call(call, value, num_steps)
        self._waits.end()
        averager.watch.lap("wait")
        if isinstance(outcome, Meeting):
            if pending and (outcome.has_averaged or Call.MEAN in outcome.callers):
                self._pending = self._reporter.amend(pending, has_new_model=outcome.has_averaged)
            if outcome.has_averaged:
                self._restart_round()
                self._checks.after_exact_average()
                if self._chosen is not None and not torch.equal(self._chosen, model.x):
                    self._chosen = self._scores = None
        return outcome

    def _restart_round(self) -> None:
        self._model.scatter_()
        self._averager.restart_round(self.rounds_done)
        self._keep_start()
        self._relayed = None

    def _follow(self) -> None:
        """Take part in a round of longer loops."""
        model, bias, experiment = self._model, self._averager.bias, self._experiment
        if self._relayed is not None:
            model.x.copy_(self._relayed)
            self._restart_round()
        self._num_followed += 1
        is_long = not self._steps.number and self._num_followed > max(1, MAX_SHARE_HELD * self.rounds_done)
        sums_to_zero = (
            experiment.correction == "exact_diffusion" or experiment.aggregation.method == "gradient_tracking"
        )
        if is_long and sums_to_zero and bias is not None:
            # Steps with a zero gradient. Without them, the others' biases grow to cancel their gradients.
            model.gather_(trained=False)
            model.parameters.detach().sub_(bias, alpha=steps_scale(experiment.training, 1))
            model.scatter_()
        self._end_steps()

    def _end_steps(self) -> None:
        """End the round with the steps so far, if any."""
        steps, seconds = self._steps, max(0.0, self._clock() - self._steps.began_s)
        self._steps_missed += self._num_steps - steps.number
        if steps.number:
            self._num_followed = 0
        trained = Trained(self._mean_loss(steps.losses), steps.samples, seconds, steps.number)
        self._end_round(trained if steps.number else None)

    def _end_round(self, trained: Trained | None) -> None:
        averager, model = self._averager, self._model
        self._send_report()
        follows_after_return = self._received is not None and trained is None
        self._received = None
        if self._beginning:
            if trained is None and self._checks.is_idle:
                self._accept_loaded_weights()
            self._beginning.end(self.rounds_done)
            self._beginning = None
        if self.first_step:
            self.first_step.remove()
            self.first_step = None
        cycles = self._costs.end_round()
        model.gather_(trained=trained is not None)
        self._checks.before_exchange()
        if trained and cycles is not None:
            trained = replace(trained, cycles=cycles)
        if self._weight != 1 and self._start is not None:
            statistics = self._weight if averages_exactly(self._experiment) else 1.0
            scale_update_(model, self._start, parameters=self._weight, statistics=statistics)
        if averager.scaffold:
            averager.scaffold.share = trained.local_steps / self._num_steps if trained else 0.0
        learned = LocalUpdate(trained, None, model.is_finite)
        averager.watch.lap("train")
        averager.radio.compute(trained)
        averager.peers.begin_exchange(self._calls.reducer.position)
        self._waits.begin("peer.step()")
        outcome = averager.end_round(self.rounds_done, learned)
        self._waits.end()
        if self._chosen is not None:
            self._relayed = model.x.clone()
            model.x.copy_(self._chosen)
        model.scatter_()
        if follows_after_return:
            [self._received] = snapshot([model.x])
        averager.watch.lap("mix")  # the correction, and the copy back into the script's tensors
        self._pending = self._reporter.prepare(
            self.rounds_done, learned, outcome, averager.faults_met, is_last=False
        )
        self.rounds_done += 1
        if self.group.size > 1:
            self._mixed = hash((self._mixed, self.rounds_done, self._what_was_mixed(self._pending))) % 2**52
        if steps_hash := self._checks.after_exchange(self._pending.build):
            self._findings["steps_hash"] = steps_hash
        self._begin_round()

    def _what_was_mixed(self, pending: PendingReport) -> object:
        """Return what the ranks must agree on; DDP never repairs replicas that lack different buckets."""
        report = pending.build({})
        senders = frozenset(sender for _, sender, _ in report.sources or ())
        if self.group.is_sharded:
            return senders
        lost = frozenset((n, link.packets_lost) for n, link in report.links.items() if link.packets_lost)
        return senders, lost, report.averaged.blocks_kept if report.averaged else 0

    def _mean_loss(self, given: Sequence[torch.Tensor | float]) -> float | None:
        """Return the mean without steps that a GradScaler skips; a divergence shows in the parameters."""
        losses = []
        for loss in map(float, given):  # only now, since reading waits for the GPU
            self._num_skipped = 0 if isfinite(loss) else self._num_skipped + 1
            if not 0 < self._num_skipped <= MAX_SKIPPED:
                losses.append(loss)
        self._checks.classifier.add_round(losses)
        return sum(losses) / len(losses) if losses else None

    def _send_report(self) -> None:
        if self._pending is not None:
            pending, metrics, self._pending, self._metrics = self._pending, self._metrics, None, {}
            if self._findings:
                build, findings, self._findings = pending.build, self._findings, {}
                pending = pending._replace(build=lambda logged: build(logged).model_copy(update=findings))
            self._reporter.send(pending, metrics)

    def _attend(self) -> None:
        self._averager.heartbeats.advance()
        self._averager.membership.handle_news()


def plain_torch() -> AbstractContextManager[None]:
    """Suspend the script's autocast, inference mode and defaults, which would change an exchange."""
    is_changed = (
        torch.is_autocast_enabled("cpu")
        or torch.is_autocast_enabled("cuda")
        or torch.is_inference_mode_enabled()
        or has_torch_function((None,))  # a default device is a function mode; asking for it takes long
        or torch.get_default_dtype() != torch.float32
    )
    return _suspended() if is_changed else nullcontext()


@contextmanager
def _suspended() -> Iterator[None]:
    with ExitStack() as stack:
        for kind in ("cpu", "cuda"):
            if torch.is_autocast_enabled(kind):
                stack.enter_context(torch.autocast(kind, enabled=False))
        if torch.is_inference_mode_enabled():
            stack.enter_context(torch.inference_mode(mode=False))
        if torch.get_default_device().type != "cpu":
            stack.enter_context(torch.device("cpu"))
        if (dtype := torch.get_default_dtype()) != torch.float32:
            torch.set_default_dtype(torch.float32)
            stack.callback(torch.set_default_dtype, dtype)
        yield
