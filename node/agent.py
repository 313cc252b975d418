"""One device of a run, from Hello to Bye. `Agent.run` is the round loop.

The model is one parameter vector x. In every round `trainer.local_sgd` updates x with local steps. Then
`aggregator.average` sends x to the neighbours, receives theirs over the radio, and mixes them into x.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from time import monotonic

import numpy as np
import torch
from safetensors import SafetensorError
from safetensors.torch import save_file

from node.aggregation.aggregator import Aggregator, Outcome
from node.aggregation.correction import Corrector, create_corrector
from node.aggregation.create import create_aggregator
from node.aggregation.exchanged_part import ExchangedPart, exchanged_part
from node.host.addresses import network_namespace
from node.host.checkpoint import State, Stateful, read_checkpoint, write_checkpoint
from node.host.faults import strike
from node.host.process_info import ProcessInfo
from node.host.processor import select_processor
from node.host.run_folder import sees_run_folder
from node.host.stopwatch import Stopwatch
from node.learning.datasets import share
from node.learning.flat_model import FlatModel
from node.learning.table import table_hash
from node.learning.tasks import create_task, score_of
from node.learning.trained import build_model, find_own_parts
from node.learning.training import Trained, Trainer
from node.planner import Planner
from node.radio.radio import RadioState
from node.transport.control import FLUSH_WALL_S, SLICE_WALL_S, Control, Leave
from node.transport.run_files import RunFiles, open_run_files
from node.transport.torchdist import TorchTransport
from node.transport.transport import Transport
from node.transport.zmq import Context, ZmqTransport
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.own_options import device_parts
from protocol.experiment.toml_file import load as read_experiment
from protocol.experiment.toml_file import with_parts_in
from protocol.host.addresses import is_local, tcp_url
from protocol.host.connections import Keys
from protocol.host.own_code import code_hash, locate_error
from protocol.host.run_files import EXPERIMENT, SAMPLE, checkpoint_file, parameters_file
from protocol.link.channel import frame_layout
from protocol.random_streams import Purpose, stream, sub_seed
from protocol.wire.frame import PARAMETER_BYTES
from protocol.wire.messages import (
    Calibration,
    Done,
    Ready,
    Report,
    Resume,
    Start,
    Welcome,
    consensus_sample_size,
)
from protocol.wire.number_format import own_format

MAX_SAVED_ALONE = 3
"""Checkpoints that a device keeps while there is no coordinator to remove old ones."""


@dataclass
class Agent:
    """One device and its components, for as long as the run lasts."""

    welcome: Welcome
    control: Control
    files: RunFiles
    model: FlatModel
    trainer: Trainer
    planner: Planner
    part: ExchangedPart
    aggregator: Aggregator
    corrector: Corrector
    radio: RadioState
    watch: Stopwatch
    sample: torch.Tensor
    """Indices of the parameters that every report contains; the consensus distance is estimated from them."""
    rounds_done: int = 0
    faults_from: int = 0
    """First round whose planned faults have not happened yet, in a run that was interrupted."""
    saved_alone: list[int] = field(default_factory=list)
    """Checkpoints that no coordinator knows, by their number of rounds."""

    def run(self) -> None:
        """Run all rounds that are left: plan, train, average, correct, report.

        Raises Leave when the coordinator ends the run.
        """
        planner, aggregator, corrector = self.planner, self.aggregator, self.corrector
        experiment, x = self.welcome.experiment, self.model.x
        while self.rounds_done < experiment.rounds and not planner.leave_reason:
            round_ = self.rounds_done
            self.watch.restart()
            self.control.check()
            faults = self.meet_faults(round_)
            aggregator.peers.send_parameters(x, round_, self.radio.air_s)
            if aggregator.peers.begin_epoch():
                corrector.begin_anew()
            aggregator.begin_round(round_)
            self.radio.begin_round()
            if not planner.begin_round(round_, aggregator.max_energy_j):
                break
            before = corrector.copy_start(x)
            learned = self.train(round_)
            trained = corrector.copy(x)
            stats = planner.plan_next_round(round_, learned.trained, aggregator.max_energy_j)
            is_last = not planner.can_continue_after(round_, aggregator.max_energy_j)
            contributes = learned.finite and not planner.relays
            exchanged = self.part.read_(x, round_)
            outcome = aggregator.average(exchanged, round_, stats, contributes=contributes, is_last=is_last)
            self.part.write_(x)
            corrector.correct_(x, before, trained)
            del before, trained  # frees the copies before the next training
            planner.record_exchange(outcome.mean_stats)
            metrics = self.evaluate(round_, learned)
            self.rounds_done += 1
            self.save_if_due()
            self.report(round_, learned, outcome, metrics, faults)
        aggregator.peers.send_parameters(x, self.rounds_done, self.radio.air_s)
        if planner.leave_reason and experiment.runtime.checkpoint_every:
            self.save()  # the others continue without this device, also after an interruption
        aggregator.end(self.rounds_done, leaves=bool(planner.leave_reason))

    def meet_faults(self, round_: int) -> tuple[int, ...]:
        """Carry out the faults that are planned for the start of a round; return their indices."""
        planned = enumerate(self.welcome.experiment.fault)
        due = {k: one for k, one in planned if one.holds(round_) and self.welcome.device in one.devices}
        end_s = monotonic() + strike(due.values(), is_repeated=round_ < self.faults_from)
        while (left_s := end_s - monotonic()) > 0:
            self.control.wait(min(left_s, SLICE_WALL_S))
            self.aggregator.peers.handle_control(self.control)
        return tuple(k for k, fault in due.items() if fault.kind != "kill")

    def train(self, round_: int) -> "LocalUpdate":
        """Take the local steps of a round; charge their time and energy to modelled clock and ledger."""
        calibrates = round_ < self.welcome.experiment.training.calibration_rounds
        calibration = self.trainer.calibrate(round_) if calibrates else None
        # A device that was stopped for a while skips its local steps, since its neighbours wait for it.
        catches_up = self.aggregator.peers.inbox.can_catch_up(round_)
        num_local_steps, mean_local_steps = self.planner.num_local_steps, self.planner.mean_local_steps
        trained = (
            None
            if catches_up
            else self.trainer.local_sgd(num_local_steps, mean_local_steps, bias=self.corrector.bias)
        )
        finite = self.model.is_finite
        self.watch.lap("train")
        self.radio.compute(calibration.took if calibration else None)
        self.radio.compute(trained, self.planner.cpu_hz(round_))
        return LocalUpdate(trained, calibration.calibration if calibration else None, finite)

    def evaluate(self, round_: int, learned: "LocalUpdate") -> dict[str, float]:
        """Return the metrics of the task on the test set; none if the round is not evaluated."""
        is_due = is_evaluated(self.welcome.experiment, round_) and learned.trained is not None
        metrics = self.trainer.evaluate() if is_due or self.is_last(round_) else {}
        self.watch.skip()
        return metrics

    def is_last(self, round_: int) -> bool:
        """Say whether a round is this device's last one."""
        return bool(self.planner.leave_reason) or round_ == self.welcome.experiment.rounds - 1

    def save_if_due(self) -> None:
        """Write a checkpoint where one is due; without a coordinator, remove old ones."""
        every, done = self.control.checkpoint_every, self.rounds_done
        if not every or done % every or done == self.welcome.experiment.rounds:
            return
        if not self.files.takes_checkpoints:
            return
        self.save()
        self.saved_alone = [*self.saved_alone, done] if self.control.absent else []
        for old in self.saved_alone[:-MAX_SAVED_ALONE]:
            self.files.remove(str(checkpoint_file("", self.welcome.device, old)))
        self.saved_alone = self.saved_alone[-MAX_SAVED_ALONE:]

    def save(self) -> None:
        """Write a checkpoint; if that fails, the run continues."""
        file = str(checkpoint_file("", self.welcome.device, self.rounds_done))
        try:
            with self.files.writing(file, is_checkpoint=True) as draft:
                write_checkpoint(draft, {name: part.state_dict() for name, part in self._parts().items()})
        except OSError as error:
            sys.stderr.write(f"node: {file}: cannot be written ({error})\n")
            self.watch.skip()  # the coordinator counts the checkpoints that took time
        else:
            self.watch.lap("checkpoint")

    def resume(self, start: Resume) -> None:
        """Continue a run that was interrupted, or join one from which this device was lost."""
        state = self._read(start.checkpoint) if start.checkpoint else {}
        for name, part in self._parts().items():
            if name in state and not (start.anew and name in ("aggregator", "corrector")):
                part.load_state_dict(state[name])
        if start.parameters:
            self.model.load_state_dict(self._read(start.parameters)["model"])
            self.radio.catch_up(start.air_s, start.spent_j)
        self.rounds_done, self.faults_from = start.rounds, start.faults_from
        if start.joins:
            frame = self.aggregator.peers.receive_parameters(self.control)
            self.model.x.copy_(torch.from_numpy(frame.payload.view("<f4").copy()))
            self.radio.catch_up(frame.header.air_s, start.spent_j)
            self.rounds_done = max(start.rounds, frame.header.round)
            self.faults_from = min(start.faults_from, self.rounds_done + 1)
        if start.anew:
            self.aggregator.peers.inbox.join(self.rounds_done)

    def _read(self, checkpoint: str) -> State:
        with self.files.reading(checkpoint) as file:
            return read_checkpoint(file, self.model.x.device)

    def _parts(self) -> dict[str, Stateful]:
        return {
            "model": self.model,
            "trainer": self.trainer,
            "planner": self.planner,
            "radio": self.radio,
            "aggregator": self.aggregator,
            "corrector": self.corrector,
        }

    def report(
        self,
        round_: int,
        learned: "LocalUpdate",
        outcome: Outcome,
        metrics: dict[str, float],
        faults: tuple[int, ...],
    ) -> None:
        """Send the results of a round to the coordinator."""
        peers, trained = self.aggregator.peers, learned.trained
        # Mixing finite parameters gives finite ones, unless they are about to overflow; training shows that.
        finite = learned.finite and (not self.is_last(round_) or self.model.is_finite)
        report = Report(
            run_id=self.welcome.run_id,
            device=self.welcome.device,
            round=round_,
            loss=trained.loss if trained else None,
            local_steps=trained.local_steps if trained else 0,
            metrics=metrics,
            bytes_sent=peers.bytes_sent(),
            links=self.radio.link_reports(),
            round_trips_wall_s=peers.round_trips_wall_s(),
            dropped=peers.dropped(),
            cost=self.radio.round_cost(),
            averaged=outcome.averaged,
            finite=finite,
            calibration=learned.calibration,
            deadlines_missed=outcome.deadlines_missed,
            wall_s=self.watch.wall_s,
            stages_wall_s=self.watch.stages(),
            faults=faults,
        )
        self.control.report(report, self.model.x[self.sample].cpu().numpy().tobytes())


@dataclass(frozen=True)
class LocalUpdate:
    """Results of the local steps of one round."""

    trained: Trained | None
    """None if the device skipped the local steps to catch up with its neighbours."""
    calibration: Calibration | None
    finite: bool
    """Whether all parameters were finite after the local steps."""


def run_device(control: Control, welcome: Welcome, context: Context, place: ProcessInfo) -> None:
    """Run one device of a run: load data and model, complete the rounds, write the parameters, leave."""
    device = welcome.device
    welcome = with_own_parts_from_disk(welcome, place.parts)
    experiment = welcome.experiment
    prepare_own_parts(experiment)
    torch.set_num_threads(experiment.runtime.torch_threads)
    processor = select_processor(welcome, place.torchrun)
    weighted = experiment.training.device_weights == "samples" and experiment.aggregation.kind != "none"
    mine = share(
        experiment.data,
        device,
        experiment.devices,
        seed=experiment.seed,
        task=experiment.task.kind,
        weighted=weighted,
    )
    model = build_model(experiment, device).on(processor)
    task = create_task(experiment.task, device)
    trainer = Trainer(
        model,
        mine.on(processor),
        experiment.training,
        task,
        seed=experiment.seed,
        device=device,
        num_rounds=experiment.rounds,
    )
    part = exchanged_part(model, experiment.codec, experiment.seed)
    layout = frame_layout(experiment, len(part.values))
    ready = Ready(
        address="",
        schema_hash=model.schema_hash + code_hash(device_parts(experiment)) + table_hash(experiment.data),
        num_parameters=model.x.numel(),
        num_exchanged=layout.num_values,
        payload_bytes=layout.payload_bytes,
        num_samples=len(mine.y),
        score=score_of(task),
    )
    with (
        open_run_files(control, welcome) as files,
        get_ready(control, welcome, context, place, ready) as (transport, start),
    ):
        radio, watch = RadioState(experiment, start, layout, device), Stopwatch()
        planner = Planner(experiment, radio, start.cost_estimate)
        aggregator = create_aggregator(
            welcome,
            start,
            transport,
            radio,
            layout,
            part.values,
            control,
            watch,
            can_gossip=planner.can_gossip,
        )
        corrector = create_corrector(experiment, start.correction_step, part.interval_rounds)
        sample = consensus_sample(experiment, model.x.numel()).to(processor)
        agent = Agent(
            welcome,
            control,
            files,
            model,
            trainer,
            planner,
            part,
            aggregator,
            corrector,
            radio,
            watch,
            sample,
        )
        torch.manual_seed(sub_seed(experiment.seed, Purpose.BATCHES, a=device))  # for dropout in own models
        if start.resume is not None:
            agent.resume(start.resume)
        try:
            agent.run()
        except Leave:
            transport.break_off()
        parameters = save(model, welcome, files)
        if device == 0 and model.is_finite:
            save_sample(trainer, files)
        done = Done(
            run_id=welcome.run_id,
            device=device,
            rounds=agent.rounds_done,
            parameters=parameters,
            why_early=planner.leave_reason,
        )
        control.wait_for_bye(done)
        if control.absent and (planner.leave_reason or agent.rounds_done == experiment.rounds):
            transport.flush(FLUSH_WALL_S)  # without Bye, neighbours may still need the last frames


@contextmanager
def get_ready(
    control: Control, welcome: Welcome, context: Context, place: ProcessInfo, ready: Ready
) -> Iterator[tuple[Transport, Start]]:
    """Send Ready with an address that all other devices reach; yield transport and Start once all are ready.

    If the coordinator asks for another address, the transport is opened again there. ready: the message to
    send, without address, host and network.
    """
    while True:
        with open_transport(control, welcome, context, place, ready) as transport:
            here = {
                "address": transport.address,
                "public_key": transport.public_key,
                "host": place.advertised_host,
                "network": network_namespace(),
            }
            ready = ready.model_copy(update=here)
            control.send(ready)
            answer = control.wait_for_start(welcome.experiment.runtime.join_wall_s)
            if isinstance(answer, Start):
                control.begin(welcome, ready)
                yield transport, answer
                return
        place = place.on_route_to(answer.towards)


@contextmanager
def open_transport(
    control: Control, welcome: Welcome, context: Context, place: ProcessInfo, ready: Ready
) -> Iterator[Transport]:
    """Open this device's transport for frames and models of the sizes in `ready`."""
    experiment, frame_bytes = welcome.experiment, ready.payload_bytes
    if experiment.transport.in_step:
        if control.has_key and not is_local(place.listens_at):
            raise BadInput(
                f"transport.kind = {experiment.transport.kind}: has no keys for connections between hosts; "
                f"use zmq, or start coordinator and devices with --insecure in a network that you trust"
            )
        with TorchTransport.open(experiment, welcome.device, place, frame_bytes=frame_bytes) as in_step:
            yield in_step
        return
    with ZmqTransport.open(
        context,
        f"inproc://{welcome.run_id}/{welcome.device}"
        if experiment.transport.kind == "memory"
        else tcp_url(place.listens_at, "*"),
        host=place.advertised,
        name=str(welcome.device),
        frame_bytes=frame_bytes,
        model_bytes=PARAMETER_BYTES * ready.num_parameters,
        queue_bytes=experiment.transport.queue_bytes,
        num_pieces=num_pieces(experiment),
        shares_memory=experiment.transport.kind == "zmq" and experiment.transport.shared_memory,
        keys=Keys() if experiment.transport.kind == "zmq" and control.has_key else None,
    ) as transport:
        transport.wake_on(control.socket)
        yield transport


def with_own_parts_from_disk(welcome: Welcome, folder: Path | None = None) -> Welcome:
    """Return the message with own parts from a folder of this host, by default the run folder.

    Without keys, messages are not authenticated: one that names `os:system` must not make a device call it.
    Raises BadInput if the run folder is not on this host, or for a part that is not in the other folder.
    """
    if folder is not None:
        experiment = with_parts_in(welcome.experiment, folder.absolute())
    elif not device_parts(welcome.experiment):
        return welcome
    elif sees_run_folder(welcome):
        experiment = read_experiment(Path(welcome.run_dir) / EXPERIMENT)
    else:
        raise BadInput(
            f"{welcome.run_dir}: device {welcome.device} does not see the folder of this run, from which it "
            f"loads own parts; share it with all hosts, or start devices with --parts DIR"
        )
    return welcome.model_copy(update={"experiment": experiment})


def prepare_own_parts(experiment: Experiment) -> None:
    """Find the user's parts, and try those that a device would call in its first round; raises BadInput."""
    find_own_parts(experiment)
    own = device_parts(experiment)
    if "aggregation.correction" in own:
        create_corrector(experiment, beta=0.5)
    if "codec.kind" in own:
        own_format(own["codec.kind"], experiment.codec.options)


def consensus_sample(experiment: Experiment, num_values: int) -> torch.Tensor:
    """Choose the indices of the parameters that every report contains; they are the same on every device."""
    rng = stream(experiment.seed, Purpose.CONSENSUS_SAMPLE)
    size = consensus_sample_size(experiment.devices, num_values)
    chosen = rng.choice(num_values, size=size, replace=False)
    return torch.from_numpy(np.sort(chosen))


def num_pieces(experiment: Experiment) -> int:
    """Return how many extra frames a queue must hold: chunks of a tree or ring, or frames of older rounds."""
    aggregation = experiment.aggregation
    pieces = max(aggregation.chunks, experiment.devices) if aggregation.is_scheduled else 0
    return pieces + aggregation.staleness_rounds


def is_evaluated(experiment: Experiment, round_: int) -> bool:
    """Say whether the model is evaluated after this round; after the last round it always is."""
    every = experiment.training.evaluate_every
    return every > 0 and (round_ + 1) % every == 0


def save(model: FlatModel, welcome: Welcome, files: RunFiles) -> str:
    """Write the parameters to the run folder and return the file's path; a reader never sees a partial file.

    Returns an empty string if the file cannot be written: the other results of the run remain valid.
    """
    name = parameters_file(welcome.device)
    metadata = {"run_id": welcome.run_id, "device": str(welcome.device)}
    try:
        with files.writing(name) as draft:
            save_file(model.state(), draft, metadata=metadata)
    except (OSError, SafetensorError) as error:
        sys.stderr.write(f"node: {name}: cannot be written ({error})\n")
        return ""
    return str(Path(welcome.run_dir) / name)


def save_sample(trainer: Trainer, files: RunFiles) -> None:
    """Write the text that shows what the model does to the run folder, unless the task has none.

    If the task fails to make it, the text says why: the other results of the run remain valid.
    """
    try:
        text = str(trainer.sample() or "")
    except Exception as error:  # noqa: BLE001  # of a user's code, or of torch
        text = f"no sample: {locate_error(error)}\n"
    try:
        if text:
            with files.writing(SAMPLE) as draft:
                draft.write_text(text, encoding="utf-8")
    except OSError as error:
        sys.stderr.write(f"node: {SAMPLE}: cannot be written ({error})\n")
