"""When a device writes checkpoints, and what it takes from them; node/host/checkpoint.py has their format."""

from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from shutil import disk_usage

import torch

from node.control.run_files import RunFiles
from node.control.supervisor import NewsFeed
from node.host.checkpoint import DamagedCheckpoint, State, Stateful, read_checkpoint, write_checkpoint
from node.host.stopwatch import Stopwatch
from node.peers.outage import Outage
from node.records.component_state import ComponentState
from protocol.components.loader import locate_error, origin_of
from protocol.errors import BadInput
from protocol.experiment.horizon import keeps_last_checkpoint, last_checkpoint_round
from protocol.host.notes import say, warn
from protocol.host.storage.run_files import checkpoint_file
from protocol.stored.personalised import ATTRIBUTES
from protocol.wire.messages.from_coordinator import Resume, Welcome

MAX_SAVED_ALONE = 3
"""Checkpoints that a device keeps while there is no coordinator to remove old ones."""
_OF_THE_MOMENT = (
    "aggregator",
    "corrector",
    "inbox",
    "head_start",
    "aggregation.method",
    "aggregation.correction",
)
"""The entries of a checkpoint that a device drops if the other devices have continued without it."""


@dataclass
class Checkpoints:
    """The checkpoints of one device."""

    welcome: Welcome
    control: NewsFeed
    files: RunFiles
    watch: Stopwatch
    processor: torch.device
    parts: dict[str, Stateful]
    """The components of the device, by their names in a checkpoint."""
    components: ComponentState
    saved_alone: list[int] = field(default_factory=list)
    """Checkpoints that no coordinator knows, by their number of rounds."""
    outage: Outage | None = None
    """Of a site without a coordinator: it keeps the checkpoints from which it can join the others again."""

    _has_warned: bool = False

    @cached_property
    def _last_round(self) -> int:
        return last_checkpoint_round(self.welcome.experiment, Path(self.welcome.run_dir))

    def save_if_due(self, rounds_done: int) -> None:
        """Write a checkpoint where one is due; without a coordinator, remove old ones."""
        if self.outage and self.outage.has_given_up:
            return
        if rounds_done == self._last_round:
            self._save_last(rounds_done)
        if self._last_round <= rounds_done <= self.welcome.experiment.rounds:
            return
        every = self.control.checkpoint_every
        if not every or rounds_done % every or not self.files.takes_checkpoints:
            return
        self.save(rounds_done)
        self.saved_alone = [*self.saved_alone, rounds_done] if self.control.absent else []
        for old in self.saved_alone[:-MAX_SAVED_ALONE]:
            self.files.remove(str(checkpoint_file("", self.welcome.device, old)))
        self.saved_alone = self.saved_alone[-MAX_SAVED_ALONE:]

    def save(self, rounds_done: int) -> None:
        """Write a checkpoint; if that fails, the run continues."""
        if self._write(rounds_done):
            self.watch.lap("checkpoint")
        else:
            self.watch.skip()  # the coordinator counts the checkpoints that took time

    def _save_last(self, rounds_done: int) -> None:
        """Write the checkpoint from which a finished run can get more rounds; its time is in no round."""
        if self.outage and self.outage.alone_after(rounds_done) is not None:
            return  # after a restart, the site would take that checkpoint for a success
        experiment = self.welcome.experiment
        is_of_use = rounds_done < experiment.rounds or keeps_last_checkpoint(experiment)
        if is_of_use and self.files.takes_checkpoints:
            try:
                self._write(rounds_done, spare=experiment.devices)
            except Exception as error:  # noqa: BLE001  # the state of a component must not cost the results
                say(locate_error(error))  # a warning leaves a site, and this text may quote its data
                warn(f"no checkpoint of the last round: {origin_of(error)}; see the device's output")
            self.watch.skip()

    def _write(self, rounds_done: int, *, spare: int = 0) -> bool:
        """spare: files of its size that must still fit on the disk; final parameters matter more."""
        file = str(checkpoint_file("", self.welcome.device, rounds_done))
        state = {name: part.state_dict() for name, part in self.parts.items()}
        metadata = {}
        if attributes := self.components.state_dict():
            state[ATTRIBUTES] = attributes
            metadata[ATTRIBUTES] = self.components.refusal(attributes)
            if metadata[ATTRIBUTES] and rounds_done < self._last_round and not self._has_warned:
                self._has_warned = True
                # Not to the coordinator, since the path of an attribute may have keys from the data.
                say(f"warning: {metadata[ATTRIBUTES]}")
        try:
            with self.files.writing(file, is_checkpoint=True) as draft:
                write_checkpoint(draft, state, metadata)
                if spare and (disk := disk_usage(draft)).total and disk.free < spare * draft.stat().st_size:
                    raise OSError("the space is left for the parameters")
        except OSError as error:
            warn(f"a checkpoint cannot be written ({error.strerror or error})")
            return False
        return True

    def restore(self, start: Resume) -> None:
        """Load the checkpoint and the parameters that the coordinator names, if any; raises BadInput."""
        # No other device has the personalised tensors, and untrained ones must not take their place.
        has_substitute = (start.joins or start.parameters) and not self.files.keeps_personalised
        try:
            state = self._read(start.checkpoint) if start.checkpoint else {}
            # The upload of a site, which has only the shared parameters.
            if state.keys() == {"model"} and not has_substitute:
                kept = "tensors of model.local" if self.files.keeps_personalised else "state of custom code"
                raise BadInput(
                    f"{start.checkpoint}: lacks the {kept}, which stayed at the site; start "
                    f"device {self.welcome.device} on the host and with the --folder that it had"
                )
        except FileNotFoundError as error:
            if not has_substitute:
                raise BadInput(
                    f"{error}: is missing, and with runtime.site_files = local the coordinator has no copy; "
                    f"start device {self.welcome.device} on the host and with the --folder that it had"
                ) from error
            warn(f"{error}: is missing; the device continues without its earlier state")
            state = {}
        except DamagedCheckpoint as error:
            if not has_substitute:
                remedy = "restore it, or start the device again while a neighbour runs"
                if self.files.keeps_personalised:
                    remedy = "restore it, or start a new run"
                elif self.welcome.device < self.welcome.experiment.aggregation.num_servers:
                    remedy = "restore it, or start a new run"
                    if self.files.withdraw_checkpoint(start.checkpoint):
                        remedy = "resume the run again, and the server takes the global model from a client"
                raise DamagedCheckpoint(f"{error}; {remedy}") from error
            warn(f"{error}; the device continues without its earlier state")
            state = {}
        for name, part in self.parts.items():
            if name in state and not (start.anew and name in _OF_THE_MOMENT):
                part.load_state_dict(state[name])
        attributes = {
            key: saved
            for key, saved in state.get(ATTRIBUTES, {}).items()
            if not (start.anew and key in _OF_THE_MOMENT)
        }
        if attributes:
            self.components.load_state_dict(attributes, is_exact=start.is_exact)
        # No site has the checkpoint of another, so a neighbour sends its parameters instead.
        if start.parameters and self.welcome.experiment.runtime.site_files != "local":
            of_another = self._read(start.parameters)["model"]
            self.parts["model"].load_state_dict(of_another | {"local": {}})

    def _read(self, checkpoint: str) -> State:
        with self.files.reading(checkpoint) as file:
            return read_checkpoint(file, self.processor)
