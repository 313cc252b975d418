"""The whole model of a device, on the host of its first rank."""

from collections.abc import Iterable, Mapping

import torch
from torch import nn

from node.learning.model.roles import Roles, named_tensors
from node.script.first_rank.tensors import RankTensors
from node.script.model import ScriptModel
from node.script.optimiser_state import OptimiserState


class HostModel(ScriptModel):
    """Its `module` has a host copy of each sharded parameter, and otherwise the first rank's own tensors.

    The other ranks can be reached only within a call of the peer. Outside one, the copies keep their values.
    """

    def __init__(
        self,
        tensors: RankTensors,
        module: nn.Module,
        roles: Roles,
        optimiser_state: OptimiserState,
        *,
        is_separate: bool = False,
    ) -> None:
        self._tensors = tensors
        self._copies: dict[str, nn.Parameter] = {}
        self._found_entries: list[str] = []
        whole = self._mirror(module, roles) if tensors.sharded else module
        self._gather_copies(roles.frozen)  # their hash must be that of a device with one process
        super().__init__(whole, roles, optimiser_state, joined=module, on_host=True, is_separate=is_separate)
        self.local_module = tensors.module

    @property
    def has_copies(self) -> bool:
        """Whether any tensor of this rank lies outside x."""
        return bool(self._copies) or super().has_copies

    def shared_tensor(self, number: int) -> torch.Tensor:
        """Return this rank's part of the tensor `roles.shared[number]`."""
        return self._tensors.local(self.roles.shared[number])

    def gather_(self, *, trained: bool = True) -> None:
        """End local steps: x gets the values of all shards."""
        self._gather_copies(self.roles.shared + self.roles.local)  # after Ctrl-C, these copies are saved
        self._found_entries = []
        super().gather_(trained=trained)

    def gather_frozen_(self) -> None:
        """Copy the frozen shards to the host."""
        self._gather_copies(self.roles.frozen)

    def scatter_(self) -> None:
        """End an exchange: all ranks get their parts of x."""
        self._tensors.refresh()
        for name in self.roles.shared:
            self._tensors.scatter(name, "", self._views[name])
        for name in self._found_entries:
            number, key = self._entries[name]
            self._tensors.scatter(self.roles.parameters[number], key, self._views[name])

    def accept_whole_(self) -> None:
        """Give all ranks the model of another device."""
        super().accept_whole_()
        for name, tensor in self._constants().items():
            self._tensors.scatter(name, "", tensor)

    def restore_(self, x: torch.Tensor, unshared: Mapping[str, torch.Tensor]) -> None:
        """Give all ranks a stored model, with the tensors that stay on this device."""
        super().restore_(x, unshared)
        tensors = named_tensors(self.module)
        for name in self.roles.local:
            self._tensors.scatter(name, "", tensors[name].detach())

    def _stays_apart(self, name: str) -> bool:
        return super()._stays_apart(name) and name not in self._copies

    def _mirror(self, module: nn.Module, roles: Roles) -> nn.Module:
        from node.script.sharded_model import mirror_layers

        by_identity = {}
        for name, sharded in named_tensors(module).items():
            if name in self._tensors.sharded:
                dtype = torch.float32 if name in roles.shared else sharded.dtype  # these will lie in x
                values = torch.empty(sharded.shape, dtype=dtype, device="cpu")
                self._copies[name] = nn.Parameter(values, sharded.requires_grad)
                by_identity[id(sharded)] = self._copies[name]
        return mirror_layers(module, lambda p: by_identity.get(id(p), p))[module]

    def _gather_copies(self, names: Iterable[str]) -> None:
        if self._tensors.link.is_in_call:
            self._tensors.refresh()
            for name in names:
                if name in self._copies:
                    self._tensors.gather(name, "", self._copies[name])

    def _gather_entry_(self, name: str, entry: torch.Tensor) -> None:
        self._found_entries.append(name)
        number, key = self._entries[name]
        if self.roles.parameters[number] not in self._copies:
            super()._gather_entry_(name, entry)
        elif self._tensors.link.is_in_call:
            self._tensors.gather(self.roles.parameters[number], key, self._views[name])

    def _saved_tensors(self) -> dict[str, torch.Tensor]:
        self._gather_copies(self.roles.local + self.roles.frozen)
        return super()._saved_tensors()
