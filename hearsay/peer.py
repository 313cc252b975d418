"""`hearsay.join`: makes a training script one device of a run."""

from __future__ import annotations

import atexit
import gc
import os
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from threading import Event
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from hearsay.sigterm import SigtermWatch
from protocol.errors import (
    EXIT_ALONE,
    EXIT_BAD_INPUT,
    EXIT_FAILED,
    EXIT_LEFT,
    BadInput,
    EndedAlone,
    HearsayError,
    PolicyRefusal,
)
from protocol.host.notes import name_program, note

if TYPE_CHECKING:  # a script that runs alone loads none of these
    import torch

    from node.control.supervisor import Supervisor
    from node.lifecycle.connecting import Session
    from node.script.epochs.loop import EpochLoop
    from node.script.first_rank.link import RankLink
    from node.script.first_rank.rounds import RankRounds
    from node.script.joining import JoinArguments
    from node.script.rounds import ScriptRounds

    _Part = torch.nn.Module | torch.nn.Parameter

NODE_VARIABLE = "HEARSAY_NODE"
"""Set by `hearsay launch`: the arguments that `python -m node` would get."""
LOCAL_STEPS = 5
"""The default of `training.local_steps`; a script that runs alone does not load the settings."""
_STEPS_ALONE = "steps_alone"
CONNECT_WALL_S = 300
"""How long the script of an invitation waits for the coordinator."""
_launched = set[str]()
"""The values of NODE_VARIABLE with which this process has joined."""


class Peer:
    """The handle of a training script in a run, as `join` returns it. It is a context manager.

    If the script runs alone, the peer only counts steps and rounds. It does the same after SIGTERM, at which
    the device leaves the run, so that a script with its own signal handler can go on and save.
    """

    def __init__(self) -> None:
        self._local_steps, self._steps_alone = LOCAL_STEPS, 0
        self.device = 0
        """Number of this device, counted from 0."""
        self.num_devices = 1
        """Number of devices in the run."""
        self.rank = 0
        """Number of this process within its device, which has several with DDP or FSDP2."""
        self.num_ranks = 1
        """Number of processes of this device."""
        self._rounds: ScriptRounds | RankRounds | None = None
        self._arguments: JoinArguments | None = None
        self._stored_epoch: tuple[int, int, int] | None = None
        self._can_average_exactly = False
        self._may_rest = False
        self._is_timed = False
        self._has_stale_clients = False
        self._stack = ExitStack()
        self._sigterm = SigtermWatch(before_death=self.close)
        self._is_preempted = False
        self._exit_code, self._pid = 0, os.getpid()
        self._is_closed = self._is_site = self._has_coordinator = self._only_logs = False

    @property
    def round(self) -> int:
        """Number of finished rounds; a script that was restarted continues at that of its neighbours.

        A resumed script that neither reads it nor loads a checkpoint is refused before its first step.
        """
        if self._rounds is None or self._is_preempted:
            return self._steps_alone // self._local_steps
        self._rounds.note_round_read()
        return self._rounds.round

    @property
    def trains(self) -> bool:
        """Whether the next step counts. If not, the script may skip its computing, but must call `step`.

        It is False while the device rests: if a server or a policy has not chosen it, if it sleeps, or if it
        is a base station. Steps then change neither the model nor the optimiser, and cost nothing.
        """
        return self._rounds is None or self._is_preempted or self._rounds.trains

    def step(self, loss: torch.Tensor | float | None = None, *, num_samples: int | None = None) -> bool:
        """Count an optimiser step, and average the parameters after every `training.local_steps` calls.

        With `training.local_wall_s`, a round may end after fewer calls, so loop `while peer.round < N`.
        With `aggregation.overlap_steps`, the average arrives later, so call `average` before an evaluation.

        Args:
            loss: The loss of this step, which is logged.
            num_samples: The number of samples in this step, which determines its simulated time and energy.
                The default is `training.batch_size`.

        Returns:
            Whether a round has ended.

        Raises:
            SystemExit: The run was stopped. The exit code is 3.
        """
        if self._is_last_step_due:
            self._skip(self._local_steps)
        return self._step(loss, num_samples)

    def _step(self, loss: torch.Tensor | float | None, num_samples: int | None) -> bool:
        """Count a step without skipping any; a callback must skip them in its trainer too."""
        if not self._is_alone:
            with self._sigterm:
                try:
                    return self._open().step(loss, num_samples)
                except HearsayError as error:
                    self._end_with(error)
        self._steps_alone += 1
        return self._steps_alone % self._local_steps == 0

    @property
    def _is_alone(self) -> bool:
        return self._rounds is None or self._is_preempted

    @property
    def _is_last_step_due(self) -> bool:
        return self._is_timed and self._rounds is not None and self._rounds.is_last_step_due

    def _skip(self, max_steps: int) -> int:
        """Leave out up to so many steps of this round, but not its last one; return their number."""
        return 0 if self._rounds is None or self._is_closed else self._rounds.skip(max_steps)

    def average(self, *, exact: bool = False) -> None:
        """End the round now, as before an evaluation or a checkpoint. All devices must call it.

        The call returns once all have made it. Until then, this device takes part in the rounds of longer
        loops. If no device has taken a step since the last round, there is no further one.

        Args:
            exact: Whether all living devices then get the same model, bit for bit. A round of gossip only
                mixes the models of neighbours.

        Raises:
            BadInput: The experiment has no exact average, as with a robust rule or the analog radio.
            SystemExit: The run was stopped. The exit code is 3.
        """
        if self._is_alone:
            self._steps_alone += -self._steps_alone % self._local_steps
        else:
            with self._leaving_on_error():
                self._open().average(exact=exact)

    def mean(self, value: torch.Tensor | float) -> float:
        """Return the mean of a number over the devices, with the same bits on each. All must call it.

        Calls are matched by their order, and wait as in `average`. Finished and lost devices are left out.

        Args:
            value: A number, or a tensor with one element.

        Raises:
            BadInput: The value is not a number.
            SystemExit: The run was stopped. The exit code is 3.
        """
        try:
            number = float((value.item() if hasattr(value, "item") else value) * 1.0)
        except (TypeError, ValueError, RuntimeError) as error:
            line = f"peer.mean: this {type(value).__name__} is not a single number; pass one number per call"
            raise _in_one_line(BadInput(line)) from error
        if not self._is_alone:
            with self._leaving_on_error():
                number = self._open().mean(number)
        return number

    def log(self, *named: Mapping[str, object], **metrics: object) -> None:
        """Record metrics with the last finished round, unless this is a client with an outdated model.

        Args:
            *named: Metrics as a dict, such as `{"val/loss": 0.3}`.
            **metrics: Numbers by name. A vector `recall` is recorded as `recall/0`, `recall/1` and so on.
        """
        if not all(isinstance(one, Mapping) for one in named):
            raise _in_one_line(BadInput("peer.log: a metric needs a name, as in peer.log(accuracy=0.9)"))
        if not self._is_alone:
            given = {str(name): value for one in named for name, value in one.items()}
            with explained():
                self._open(logs=True).log(given | metrics)

    def epochs(self, num_epochs: int, *objects: object) -> Iterator[int]:
        """Count the epochs of a loop like `range`, and make the loop resumable. All devices must call it.

        After each epoch, it calls `average`, and stores the model, the optimisers of `join`, the global
        random generators, the peer and the objects. A resumed run continues with the bits of an uninterrupted
        one. If the script runs alone, with `runtime.checkpoint_every = 0`, or in a second loop, it only
        counts.

        Args:
            num_epochs: The number of epochs of the whole run.
            *objects: Whatever else the loop changes: objects with `state_dict` and `load_state_dict`, such as
                a scheduler, random generators, tensors, and dicts or lists of values. They are restored in
                place.

        Raises:
            BadInput: An object cannot be restored, or the script has taken steps before.
            SystemExit: The run was stopped. The exit code is 3.
        """
        if not hasattr(num_epochs, "__index__"):
            line = (
                f"peer.epochs: the first argument is a {type(num_epochs).__name__}; pass the number of epochs"
            )
            raise _in_one_line(BadInput(line))
        loop = None
        if self._arguments and not self._is_alone:
            from node.script.epochs.loop import EpochLoop

            with self._leaving_on_error():
                given = [one for one in objects if one is not self and one is not None]
                loop = EpochLoop.begin(self._open(), self._arguments, given, int(num_epochs))
        return self._count_epochs(loop, num_epochs)

    def _count_epochs(self, loop: EpochLoop | None, num_epochs: int) -> Iterator[int]:
        for epoch in range(loop.epoch if loop else 0, num_epochs):
            if loop:
                self._stored_epoch = (epoch, int(num_epochs), self._rounds.round if self._rounds else 0)
            if self._rounds:  # after an exit in a second loop, a resume repeats the last epoch of the first
                self._rounds.open_epoch = self._stored_epoch
            yield epoch
            if loop and not (self._is_alone or self._is_closed):
                with self._leaving_on_error():
                    loop.end_epoch()
        if self._rounds:
            self._rounds.open_epoch = None

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint, as tensors and plain values.

        It contains the round, the simulated clock and energy, the shared parameters, the correction and the
        error-feedback state of compressed links. It loads with `weights_only=True`, and in
        `torch.distributed.checkpoint` under a key for each device.
        """
        if self._rounds is None:
            return {_STEPS_ALONE: self._steps_alone}
        state = None
        with self._leaving_on_error():
            state = self._rounds.state_dict()
        return state or self._rounds.state_dict()  # the device has left after SIGTERM in the first call

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continue from a checkpoint.

        A device that rejoins a running run ignores the state, and keeps the newer model of its neighbour.

        Args:
            state: The result of `state_dict`.
        """
        if self._is_alone:
            self._steps_alone = state.get(_STEPS_ALONE, self._steps_alone)
        else:
            if state.keys() == {_STEPS_ALONE}:  # a checkpoint of the script alone begins a new run
                state = {}
            with self._leaving_on_error():
                if self._open().load_state_dict(state) and self.rank == 0:
                    note(f"device {self.device} continues from a checkpoint, at round {self.round}")

    def close(self) -> None:
        """End an unfinished round and leave the run with the others, as the end of a `with` block does."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Self:
        """Return this peer, which has joined already."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Leave the run; after an exception, the other devices continue without this one."""
        was_open = not self._is_closed
        self._is_closed = True
        atexit.unregister(self._close_at_exit)
        if os.getpid() != self._pid:
            import ctypes

            # A forked child would hang on its parent's sockets, even if it only finalised these contexts.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._stack))
            return
        if self._rounds is None or not was_open:
            return
        from node.control.control import Terminated

        with self._sigterm, explained():
            if self._sigterm.has_arrived():
                # However the loop has ended, it was cut short, and a finished device could not return.
                error = None if self._only_logs else Terminated("terminated")
                kind = type(error) if error else None
                traceback = None
            try:
                self._stack.__exit__(kind, error, traceback)
            except EndedAlone as alone:  # the rest of the script still runs, and may save its results
                note(str(alone))
                self._exit_code = EXIT_ALONE
            except Terminated as during_close:
                error = during_close
            if isinstance(error, Terminated):
                self._continue_alone(self._rounds.round)

    def _continue_alone(self, rounds_done: int) -> None:
        self._is_preempted = True
        self._steps_alone = rounds_done * self._local_steps
        if self.rank == 0:
            note(
                f"device {self.device} got SIGTERM, and has left the run after {rounds_done} rounds; further "
                "steps are not averaged"
            )

    def _apply_exchange(self) -> None:
        """With `aggregation.overlap_steps`, wait for the last round's result, without ending this round."""
        if self._rounds is not None and not (self._is_closed or self._only_logs):
            with self._leaving_on_error():
                self._rounds.apply_exchange()

    def _end_steps(self) -> None:
        """Make the closing exchange now."""
        if self._rounds is not None and not self._is_closed:
            with self._leaving_on_error():
                self._rounds.close()

    def _end_training(self) -> None:
        """Fix the final model, and stay in the run only to log metrics."""
        if self._rounds is not None and not self._is_closed:
            with self._leaving_on_error():
                self._rounds.end_training()
            self._only_logs = True

    def _open(self, *, logs: bool = False) -> ScriptRounds | RankRounds:
        if self._is_closed or self._rounds is None or (self._only_logs and not logs):
            raise _in_one_line(BadInput("the peer has left the run; call its methods inside the with block"))
        return self._rounds

    @contextmanager
    def _leaving_on_error(self) -> Iterator[None]:
        with self._sigterm:
            try:
                yield
            except HearsayError as error:
                self._end_with(error)

    def _end_with(self, error: HearsayError) -> None:
        """Leave at once, since a script without a `with` block may catch the error, or exit by it.

        The error is raised, unless the cause is SIGTERM: the script's own handler decides how it ends.
        """
        self.__exit__(type(error), error, error.__traceback__)
        if not self._is_preempted:
            with explained():
                raise error

    def _close_at_exit(self) -> None:
        error = getattr(sys, "last_value", None) if not (hasattr(sys, "ps1") or self._only_logs) else None
        try:
            self.__exit__(type(error) if error else None, error, None)
        except (HearsayError, SystemExit) as failure:
            if not self._is_site:
                raise
            if isinstance(failure, HearsayError):
                note(str(failure))
            self._exit_code = EXIT_LEFT if isinstance(failure, SystemExit) else EXIT_FAILED

    def _set_exit_code(self) -> None:
        if self._exit_code and not hasattr(sys, "last_value"):  # an uncaught error has its own code
            from protocol.host.system import set_exit_code

            set_exit_code(self._exit_code)


def join(
    model: torch.nn.Module | Sequence[_Part] | Mapping[str, _Part],
    optimiser: torch.optim.Optimizer | Sequence[torch.optim.Optimizer] | None = None,
    file: str | os.PathLike[str] | None = None,
    *,
    score: str = "accuracy",
    higher_is_better: bool = True,
    folder: str | os.PathLike[str] | None = None,
    secret: str | os.PathLike[str] | None = None,
    insecure: bool = False,
    num_samples: int | None = None,
    optimiser_state: Sequence[str] = (),
    site_policy: str | os.PathLike[str] | None = None,
    optimizer: torch.optim.Optimizer | Sequence[torch.optim.Optimizer] | None = None,
) -> Peer:
    """Make this script a device of a run, and return when all devices have the same model.

    Under `hearsay launch`, the script joins that run. With an invitation as `file`, it joins the run of the
    invitation. Under torchrun, with an experiment as `file`, the ranks are the devices. Otherwise the script
    runs alone, and its result does not change.

    Args:
        model: The model whose trained parameters are averaged, or a list or dict of modules and parameters.
            If it is in DDP, FSDP2 or HSDP, all its ranks call `join`, and are one device.
        optimiser: Its optimiser, or a list of optimisers. Drift corrections need it.
        file: An experiment file or an invitation. It is not read under `hearsay launch`.
        score: The metric of `Peer.log` that tables and curves show.
        higher_is_better: Whether a higher score is better.
        folder: The folder in which a site keeps its files. Under torchrun, it replaces `runs`.
        secret: For ranks on several hosts, a file with the same secret on each host.
        insecure: Whether ranks on several hosts connect without authentication and encryption.
        num_samples: The number of training samples of this process, for `training.device_weights`. A device
            of several ranks has their sum.
        optimiser_state: Entries of the optimiser's state that are averaged too, such as `["z", "exp_avg_sq"]`
            for schedule-free AdamW. Each adds the size of the parameters to a frame.
        site_policy: The file with the terms of this site. It covers the settings, custom components, messages
            and new models, but not what the script itself reads or logs.
        optimizer: PyTorch's spelling of `optimiser`.

    Raises:
        BadInput: The model, the optimiser or the file cannot be used. If the script does not catch it, it
            ends with one line and exit code 2, or 5 if the site policy refuses the run of a coordinator.
    """
    peer = Peer()
    terminated = peer._sigterm.terminated
    with peer._sigterm, explained(), ExitStack() as stack:
        if optimiser is None:
            optimiser = optimizer
        elif optimizer is not None:
            raise BadInput("hearsay.join: got both optimiser and optimizer; pass one, or a list of several")
        _check_positional_arguments(model, optimiser, file)
        if file is not None or os.environ.get(NODE_VARIABLE):
            _refuse_in_starting_child()
            peer._sigterm.start()
            stack.callback(peer._sigterm.stop)
        with _without_collections():
            run = _find_run(
                None if file is None else Path(file),
                terminated,
                folder,
                secret,
                insecure=insecure,
                model=model,
                site_policy=None if site_policy is None else Path(site_policy),
            )
            if run is None:
                peer._local_steps = _local_steps_in(Path(file)) if file else LOCAL_STEPS
                return peer
            from node.script.joining import JoinArguments
            from node.script.processes import join_run
            from protocol.wire.messages.from_device import Score

        name_program("hearsay")
        stack.callback(name_program, "node")
        shown = Score(name=score, higher_is_better=higher_is_better)
        arguments = JoinArguments(model, optimiser, shown, optimiser_state, num_samples, peer._end_with)
        peer._rounds, info = stack.enter_context(join_run(*run, arguments, terminated))
        peer._stack = stack.pop_all()
    peer._arguments = arguments
    peer.device = info.device
    peer.num_devices = info.sharding.devices
    peer.rank = peer._rounds.group.rank
    peer.num_ranks = peer._rounds.group.size
    peer._local_steps = info.local_steps
    peer._can_average_exactly = info.can_average_exactly
    peer._may_rest = info.may_rest
    peer._is_timed = info.is_timed
    peer._has_stale_clients = info.has_stale_clients
    peer._is_site = info.is_site
    peer._has_coordinator = info.has_coordinator
    if peer._is_site:
        atexit.register(peer._set_exit_code)  # handlers run in reverse order
    atexit.register(peer._close_at_exit)
    return peer


def _check_positional_arguments(model: object, optimiser: object, file: object) -> None:
    """Explain arguments of `join` that are in the wrong position."""
    if not isinstance(file, str | os.PathLike | None):
        raise BadInput(
            f"hearsay.join: the third argument is a {type(file).__name__}; pass the path of an experiment "
            "file or an invitation, or leave it out"
        )
    # Only a run refuses these. A script that runs alone would ignore them.
    if hasattr(model, "param_groups") and not hasattr(model, "parameters"):
        note("hearsay.join: the first argument is the model; write hearsay.join(model, optimiser)")
    if isinstance(optimiser, str | os.PathLike):
        note(f"hearsay.join: the second argument is the optimiser; write file={str(optimiser)!r}")


class FoundRun(NamedTuple):
    """The connections of a script to its run, which are not open yet."""

    session: AbstractContextManager[Session[Supervisor]]
    link: AbstractContextManager[RankLink] | None = None
    """The one to the other ranks of the device, if only the first of them opens the session."""


def _find_run(
    file: Path | None,
    terminated: Event,
    folder: str | os.PathLike[str] | None,
    secret: str | os.PathLike[str] | None,
    *,
    insecure: bool,
    model: object,
    site_policy: Path | None,
) -> FoundRun | None:
    """Return the run that this process is started for; None if it runs alone."""
    if site_policy:  # now, since the wait for a coordinator may be long
        from protocol.experiment.site_policy.policy import read_site_policy

        read_site_policy(site_policy)
    if arguments := os.environ.get(NODE_VARIABLE):
        from node.script.session import with_coordinator

        if arguments in _launched:
            raise BadInput(
                "hearsay.join: under hearsay launch, a script can join only once; train all stages within "
                "one join, or launch the script once for each"
            )
        _launched.add(arguments)
        options = shlex.split(arguments)
        if site_policy:
            options.append(f"--site-policy={site_policy}")
        link = _link_ranks(model)
        return FoundRun(
            with_coordinator(options, terminated, source=NODE_VARIABLE, has_ranks=bool(link)), link
        )
    if file is not None and is_invitation(file):
        from protocol.host.network.peer_invitations import has_no_coordinator

        place = Path(folder) if folder else None
        link = _link_ranks(model)
        if has_no_coordinator(file):
            from hearsay.standalone.invited import read_setup
            from hearsay.standalone.session import open_session
            from protocol.stored.remembered_policy import open_site_policy

            policy = open_site_policy(site_policy, place)
            opened = _as_site(lambda: open_session(read_setup(file, terminated, place, policy=policy)), place)
            return FoundRun(opened, link)
        from hearsay.waiting import wait_for_coordinator
        from node.script.session import with_coordinator
        from protocol.host.network.invitations import Invitation

        invitation = Invitation.read(file)
        given = {
            "coordinator": invitation.coordinator,
            "invitation": file,
            "parts": Path.cwd(),
            "connect-wall-s": CONNECT_WALL_S,
            "folder": place,
            "site-policy": site_policy,
        }
        options = [f"--{name}={value}" for name, value in given.items() if value]

        def connect() -> AbstractContextManager[Session[Supervisor]]:
            address = invitation.coordinator
            wait_for_coordinator(address, invitation.key, CONNECT_WALL_S, is_stopped=terminated.is_set)
            return with_coordinator(options, terminated, source=str(file), has_ranks=bool(link))

        return FoundRun(_as_site(connect, place), link)
    if file is not None and (has_other_ranks() or "TORCHELASTIC_RUN_ID" in os.environ):
        from hearsay.standalone.ranks import among_ranks, meet_ranks
        from node.script.group import exchanges_shards, find_group

        if site_policy:
            raise BadInput(f"hearsay.join: site_policy needs an invitation, and {file} is an experiment")
        folder, secret = (Path(one) if one else None for one in (folder, secret))
        meeting = meet_ranks(file, terminated, find_group(model), secret=secret, insecure=insecure)
        link = None if exchanges_shards(meeting.group, meeting.experiment) else _link_ranks(model)
        return FoundRun(among_ranks(meeting, folder), link)
    if has_other_ranks():
        raise BadInput(
            "hearsay.join: several ranks need an experiment file or an invitation as the third argument"
        )
    if file is not None:
        note(f"this script runs alone; for the devices of {file}, start it with hearsay launch or torchrun")
    return None


def _link_ranks(model: object) -> AbstractContextManager[RankLink] | None:
    """Return the connection between the ranks of a model in DDP or FSDP2; None for any other model."""
    from node.script.group import find_group

    if not (group := find_group(model)).ranks:
        if has_other_ranks():  # with one invitation for all, they would fail to open the same port
            note(
                "the joined model is no DDP wrapper and not in FSDP2, so this rank is a device of its own; "
                "to make the job one device, join the wrapper on all ranks"
            )
        return None
    from hearsay.standalone.ranks import host_of_ranks
    from node.script.first_rank.link import RankLink

    return RankLink.open(group, host_of_ranks())


@contextmanager
def _as_site(
    connect: Callable[[], AbstractContextManager[Session[Supervisor]]], folder: Path | None
) -> Iterator[Session[Supervisor]]:
    from node.control.control import Leave
    from protocol.host.status import keeping_status
    from protocol.stored.site import status_folder

    with keeping_status(status_folder(folder), Leave), connect() as session:
        yield session


def has_other_ranks() -> bool:
    """Say whether a launcher has started several ranks, or the script has created a group of several."""
    dist = sys.modules.get("torch.distributed")
    if dist is not None and dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1:
        return True
    return os.environ.get("WORLD_SIZE", "1") not in ("", "1")


def _local_steps_in(file: Path) -> int:
    """Return the steps of a round in an experiment file; raises BadInput if it is no TOML."""
    from protocol.experiment.files.toml_text import read_toml

    training = read_toml(file).get("training")
    steps = training.get("local_steps") if isinstance(training, dict) else None
    return steps if isinstance(steps, int) and steps > 0 else LOCAL_STEPS


def is_invitation(file: Path) -> bool:
    """Say whether a file is JSON, which no experiment file is; raises BadInput if it cannot be read."""
    try:
        with file.open("rb") as opened:
            return opened.read(64).lstrip(b"\xef\xbb\xbf \t\r\n").startswith(b"{")
    except OSError as error:
        raise BadInput(
            f"hearsay.join: {file}: cannot be read ({error.strerror}); name an experiment or an invitation"
        ) from error


def _refuse_in_starting_child() -> None:
    """Raise BadInput while multiprocessing imports the script again; it would replace the real device."""
    from multiprocessing import current_process

    if getattr(current_process(), "_inheriting", False):
        raise BadInput(
            "hearsay.join: a child process, such as a worker of a DataLoader, is running this script again; "
            'put the training under `if __name__ == "__main__":`'
        )


@contextmanager
def _without_collections() -> Iterator[None]:
    """Pause the garbage collector, which imports would make walk through all objects of torch."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def explained() -> Iterator[None]:
    """Turn the end of a run into SystemExit, and let other errors of Hearsay end the script with one line."""
    try:
        yield
    except HearsayError as error:
        from node.control.control import Leave

        if isinstance(error, Leave):
            note(str(error))
            raise SystemExit(EXIT_LEFT) from None
        _in_one_line(error)
        raise


def _in_one_line(error: HearsayError) -> HearsayError:
    """Return an error which, unless the script catches it, ends the script without a traceback."""
    usual = sys.excepthook

    def hook(kind: type[BaseException], raised: BaseException, traceback: TracebackType | None) -> None:
        if raised is not error or hasattr(sys, "ps1"):
            usual(kind, raised, traceback)
            return
        sys.stderr.write(f"hearsay: {error}\n")
        if isinstance(error, PolicyRefusal):
            sys.exit(error.exit_code)
        sys.exit(EXIT_BAD_INPUT if isinstance(error, BadInput) else EXIT_FAILED)

    sys.excepthook = hook
    return error
