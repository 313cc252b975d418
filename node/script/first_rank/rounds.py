"""The calls of a peer on each rank of a device whose first rank takes part in the run."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from math import isfinite
from threading import Event
from typing import Any

import torch
from torch.optim import Optimizer

from node.control.control import Terminated
from node.host.checkpoint import State
from node.host.processor import name_processors
from node.script.checks.replicas import Replicas
from node.script.first_rank.link import RankLink
from node.script.first_rank.tensors import RankTensors, ScatteredBias
from node.script.first_step import FirstStep
from node.script.joining import JoinArguments, RunInfo, is_deliberate
from node.script.model import as_module
from node.script.optimiser_state import OptimiserState
from node.script.optimisers import unwrap, with_wrappers
from node.script.plain_torch import plain_torch
from node.script.rest import Rest
from node.script.rounds import ScriptRounds
from node.script.shard_record import Position, shard_record
from node.script.weights import as_size
from protocol.errors import BadInput, HearsayError
from protocol.host.notes import warn
from protocol.stored.version import FORMAT
from protocol.wording import first_few

_JOIN = "hearsay.join()"
_FIRST_STEP = "optimiser.step()"
_CLOSE = "peer.close()"
_EMPTY_STATE = {"hearsay_format": FORMAT}
"""The state of any rank but the first. A distributed checkpoint has this key with any number of ranks."""


class RankRest(Rest):
    """On the first rank, each method also orders the other ranks to call it."""

    def __init__(self, tensors: RankTensors, optimisers: Sequence[Optimizer], names: Sequence[str]) -> None:
        super().__init__(tensors.module, optimisers, names)
        self._link = tensors.link
        self.handlers = {"begin_rest": self.begin, "undo_step": self.undo_step_, "end_rest": self.end}

    def begin(self) -> None:
        """Rest on all ranks."""
        if self._link.is_in_call:  # the first rank may accept loaded weights alone, in `peer.state_dict`
            self._link.order("begin_rest")
        super().begin()

    def undo_step_(self) -> None:
        """Restore the buffers of all ranks."""
        self._link.order("undo_step")
        super().undo_step_()

    def end(self) -> None:
        """Let the steps of all ranks take effect again."""
        self._link.order("end_rest")
        super().end()


class RankRounds:
    """Has the methods of `ScriptRounds`, and passes them on to that of the first rank."""

    info: RunInfo
    _rounds: ScriptRounds
    """Only the first rank has it."""
    _replicas: Replicas

    def __init__(self, link: RankLink, arguments: JoinArguments, terminated: Event) -> None:
        self._terminated = terminated
        self._link = link
        self._end_with = arguments.leave
        self.open_epoch: tuple[int, int, int] | None = None
        self.group = link.group
        self._optimisers = unwrap(arguments.optimiser)
        state = OptimiserState(with_wrappers(arguments.optimiser), arguments.state_keys)
        self.tensors = RankTensors(link, as_module(arguments.model), state)
        self.num_samples = None if arguments.num_samples is None else as_size(arguments.num_samples)
        """The training samples of this rank; after `meet`, the first rank has their sum."""
        self.processor = name_processors(p.device for p in self.tensors.module.parameters())
        """Where this rank's model is; after `meet`, the first rank has the processors of all."""
        self.round = 0
        self._steps_in_round = 0
        self.is_last_step_due = False
        """The first rank's clock decides, and all ranks learn that from the previous call."""
        self._losses: list[torch.Tensor | float] = []
        """The losses that the first rank does not know yet. Reading them waits for the GPU."""
        self._may_repeat_batches = bool(shard_record().assumed) and self.group.size > 1
        self._hook: ScatteredBias | None = None
        self._rest: RankRest | None = None
        self._handlers: dict[str, Callable[..., object]] = {
            "refresh": self.tensors.refresh,
            "gather": self.tensors.gather,
            "scatter": self.tensors.scatter,
            "prepare": self.prepare,
            "prepare_rest": self.prepare_rest,
        }

    def meet(self) -> None:
        """Enter `join` with the other ranks, which return from here only once the device is in the run."""
        own = [self.tensors.layout(), self.num_samples, self.processor]
        if not self._link.is_first:
            with plain_torch():
                info, self.round = self._link.follow(_JOIN, own, self._handlers)
            self.info = RunInfo.model_validate_json(info)
            position = Position(self.info.device, self.info.sharding, self.group.rank, self.group.size)
            shard_record().confirm(position, may_be_whole=True)
            return
        layouts, sizes, processors = zip(*self._link.begin_call(_JOIN, own), strict=True)
        for rank, layout in enumerate(layouts):
            for here, there in zip_longest(layouts[0], layout, fillvalue="no further tensor"):
                if here != there:
                    raise BadInput(
                        f"hearsay.join: rank 0 has {here}, and rank {rank} has {there}; join the same model "
                        "on all ranks"
                    )
        self.num_samples = None if None in sizes else sum(sizes)
        self.processor = first_few(dict.fromkeys(processors), separator=" + ")

    def prepare(self, names: Sequence[str], num_biased_steps: int) -> ScatteredBias:
        """Tell all ranks the averaged parameters, and how many steps of a round may get a bias."""
        self._link.order("prepare", names, num_biased_steps)
        self._replicas = Replicas(self.tensors.module, names)
        optimisers = self._optimisers if num_biased_steps else []
        self._hook = ScatteredBias(self.tensors, names, optimisers, num_biased_steps)
        self._handlers |= {"scatter_bias": self._hook.scatter, "begin_steps": self._hook.begin_steps}
        return self._hook

    def prepare_rest(self, names: Sequence[str]) -> RankRest:
        """Tell all ranks the tensors that must not change while the device rests."""
        self._link.order("prepare_rest", names)
        self._rest = RankRest(self.tensors, self._optimisers, names)
        self._handlers |= self._rest.handlers
        return self._rest

    @property
    def trains(self) -> bool:
        """Whether the next step counts; all ranks know that without a call."""
        return not (self._rest and self._rest.is_on)

    def lead(self, rounds: ScriptRounds, info: RunInfo) -> None:
        """On the first rank, let the others return from `join`."""
        self._rounds = rounds
        self.info = info
        self.round = rounds.round
        self._link.end_call([info.model_dump_json(), rounds.round])

    @contextmanager
    def training(self) -> Iterator[None]:
        """Enclose the script's loop. After it, the other ranks follow until the device has left the run."""
        first_step = FirstStep(self.tensors.module, self._before_first_step, self._end_with)
        try:
            yield
        except BaseException as error:
            if is_deliberate(error):
                self._leave()
            elif not (self._link.is_in_call and isinstance(error, HearsayError)):
                self._link.close()
            raise
        else:
            self._leave()
        finally:
            first_step.remove()
            self._remove_hook()

    def _before_first_step(self) -> None:
        self._call(_FIRST_STEP, lambda _: self._rounds.before_first_step(), may_end_round=False)

    def step(self, loss: torch.Tensor | float | None, num_samples: int | None) -> bool:
        """Count a local step of all ranks; return whether it has ended a round."""
        if loss is not None and self.trains:
            self._losses.append(loss.detach() if isinstance(loss, torch.Tensor) else loss)
        self._steps_in_round += 1
        has_ended = self._call(
            "peer.step()",
            lambda samples: self._rounds.step(None, round(sum(samples))),
            self.info.batch_size if num_samples is None else float(num_samples),
            may_end_round=self._steps_in_round >= self.info.local_steps,
        )
        return bool(has_ended)

    def skip(self, max_steps: int) -> int:
        """Leave out up to so many steps of this round on all ranks; return their number."""
        num_steps = max(0, min(max_steps, self.info.local_steps - self._steps_in_round - 1))
        self._steps_in_round += num_steps
        if self._link.is_first:
            self._rounds.skip(num_steps)
        return num_steps

    def apply_exchange(self) -> None:
        """Give all ranks the result of any exchange that is under way."""
        if self.info.overlaps:
            self._call("an evaluation", lambda _: self._rounds.apply_exchange(), may_end_round=False)

    def average(self, *, exact: bool) -> None:
        """End the round, and wait for all devices."""
        self._call("peer.average()", lambda _: bool(self._rounds.average(exact=exact)))

    def note_round_read(self) -> None:
        """Note that the script has read `peer.round`."""
        if self._link.is_first:
            self._rounds.note_round_read()

    def on_first_rank(
        self, name: str, run: Callable[[ScriptRounds, list[float]], object], value: float = 0
    ) -> Any:  # noqa: ANN401
        """Return on each rank a function of the first one's rounds, and of the values of all ranks."""
        return self._call(name, lambda values: run(self._rounds, values), value)

    def mean(self, value: float) -> float:
        """Return the mean over all devices of the means over their ranks."""
        return float(self._call("peer.mean()", lambda each: self._rounds.mean(sum(each) / len(each)), value))

    def log(self, metrics: Mapping[str, object]) -> None:
        """Record the metrics of the first rank."""
        if self._link.is_first:
            self._rounds.log(metrics)

    def close(self) -> None:
        """Make the closing exchange."""
        self._call("the last step", lambda _: self._rounds.close())

    def end_training(self) -> None:
        """Leave the neighbours and fix the final model."""
        self._call("the end of training", lambda _: self._rounds.end_training())
        self._remove_hook()

    def state_dict(self) -> State:
        """Return the state of the device on the first rank, and a placeholder on the others."""
        states: list[State] = [dict(_EMPTY_STATE)]
        if self.group.is_sharded and self._steps_in_round and self._link.is_open:  # the host copy is behind
            self._call("peer.state_dict()", lambda _: states.append(self._rounds.state_dict()))
        elif self._link.is_first:
            states.append(self._rounds.state_dict())
        return states[-1]

    def load_state_dict(self, state: Mapping[str, Any]) -> bool:
        """Continue from the state that the first rank is given; return whether it has one."""

        def load(_: object) -> bool:
            if state.keys() == _EMPTY_STATE.keys():
                raise BadInput(
                    "peer.load_state_dict: rank 0 got the state of another rank, which is "
                    "empty; save that of rank 0"
                )
            return self._rounds.load_state_dict(state)

        return bool(self._call("peer.load_state_dict()", load))

    def _call(
        self, name: str, run: Callable[[list[float]], object], value: float = 0, *, may_end_round: bool = True
    ) -> Any:  # noqa: ANN401
        """Let the first rank run a function of the values of all ranks, and return its result on each."""
        with plain_torch(), self._link.closed_if_interrupted():
            own = self._contribution(value, may_end_round=may_end_round)
            if self._link.is_first:
                values = self._combine(self._link.begin_call(name, own))
                if self._terminated.is_set() and name != _FIRST_STEP:  # only the peer can leave the run
                    raise Terminated("terminated")
                result = run(values)
                rounds = self._rounds
                reply: list[Any] = [
                    result,
                    rounds.round,
                    rounds.steps_in_round,
                    rounds.is_last_step_due,
                ]
                self._link.end_call(reply)
            else:
                reply = self._link.follow(name, own, self._handlers)
        result, self.round, self._steps_in_round, self.is_last_step_due = reply
        return result

    def _leave(self) -> None:
        """Begin the last call, which `RankLink.open` ends."""
        with plain_torch():
            own = self._contribution(0, may_end_round=True)
            if self._link.is_first:
                self._combine(self._link.begin_call(_CLOSE, own, is_last=True))
            else:
                self._link.follow(_CLOSE, own, self._handlers)

    def _contribution(self, value: float, *, may_end_round: bool) -> list[object]:
        """Return this rank's part of a call: its value, new losses, checksums, and whether it must leave."""
        is_terminated = self._terminated.is_set()
        if not (may_end_round and self._steps_in_round):
            return [value, [], [], is_terminated]
        losses = [float(loss) for loss in self._losses]
        self._losses = []
        return [value, losses, self._replicas.end_round(), is_terminated]

    def _combine(self, contributions: list[Any]) -> list[float]:
        """Record the losses of all ranks, compare their parameters, and return their values."""
        values, losses, checksums, are_terminated = zip(*contributions, strict=True)
        if any(are_terminated):
            self._terminated.set()
        self._replicas.compare(checksums)
        steps = list(zip(*filter(None, losses), strict=False))  # some ranks may pass no loss
        self._rounds.add_losses([sum(step) / len(step) for step in steps])
        if self._may_repeat_batches and steps:
            self._may_repeat_batches = False
            if all(one == losses[0] for one in losses) and any(losses[0]) and isfinite(sum(losses[0])):
                warn(
                    "all ranks of a device pass the same losses, so they may train on the same batches; "
                    "hearsay.shard and hearsay.device_seed differ by rank only after hearsay.join. Call "
                    "them there, or use a DistributedSampler, and pass peer.step the loss of each rank"
                )
        return list(values)

    def _remove_hook(self) -> None:
        if self._hook:
            self._hook.remove()
        if self._rest:
            self._rest.remove()
