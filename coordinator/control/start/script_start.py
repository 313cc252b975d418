"""What scripts must agree on before their first round: the optimiser, and the first model."""

from collections.abc import Collection, Iterable, Mapping
from math import inf

import networkx as nx

from protocol.experiment.script_optimiser import ScriptOptimiser, common_optimiser
from protocol.wire.messages.from_coordinator import FirstModel, Resume
from protocol.wire.messages.from_device import Ready


class ScriptStart:
    """The decisions for the scripts that start a run; all are None for the built-in trainer."""

    def __init__(
        self, graph: "nx.Graph[int]", starters: Mapping[int, Ready], logged: tuple[int, float] = (0, 0.0)
    ) -> None:
        """starters: the message of each device that is ready. logged: rounds and simulated time so far."""
        self._logged = logged
        scripts = {device: ready for device, ready in starters.items() if ready.optimiser}
        self.optimiser: ScriptOptimiser | None = None
        if scripts:
            self.optimiser = common_optimiser(one.optimiser for one in scripts.values() if one.optimiser)
        self._frozen_hashes = {ready.frozen_hash for ready in scripts.values()}
        self._stored = {device: ready.stored for device, ready in scripts.items() if ready.stored}
        self._sources: dict[int, int] = {}
        self._epochs: dict[int, int | None] = {}
        for part in nx.connected_components(graph.subgraph(scripts)):
            epoch = self._common_epoch(part)
            if epoch is not None:
                for device in part:
                    self._stored.pop(device, None)
            self._epochs |= dict.fromkeys(part, epoch)
            self._sources |= dict.fromkeys(part, self._newest(part))
        self._root = self._newest(scripts) if scripts else 0

    def _common_epoch(self, devices: Collection[int]) -> int | None:
        """Return the newest epoch that all these devices have stored; epoch 0 needs no file."""
        stored = [self._stored[device].epochs for device in devices if device in self._stored]
        if not (stored and all(stored)):
            return None
        if all(self._stored[device].has_finished for device in devices if device in self._stored):
            return 0
        # A device that was cut off may have ended an epoch in another round than the others.
        each = [{(epoch, one.rounds) for epoch, one in own.items()} for own in stored]
        if len(stored) == len(devices) and (common := set.intersection(*each)):
            return max(common)[0]
        return 0 if all(1 in own for own in stored) else None

    def _newest(self, devices: Iterable[int]) -> int:
        """Return the lowest device with loaded weights, or else with the most stored rounds.

        So a server comes before its clients.
        """
        ranks = {device: -inf if one.is_loaded else -one.rounds for device, one in self._stored.items()}
        return min(devices, key=lambda device: (ranks.get(device, 0), device))

    def first_model(self, device: int) -> FirstModel | None:
        """Return how a device gets its first model: the newest one among those to which it has a path."""
        if self.optimiser is None:
            return None
        common = min(self._frozen_hashes) if len(self._frozen_hashes) == 1 else None
        source = self._sources.get(device)
        stored = self._stored.get(source) if source is not None else None
        if stored and any(one.has_own_checkpoints for one in self._stored.values()):
            stored = stored.model_copy(update={"has_own_checkpoints": True})
        if stored and stored.is_loaded:  # the script's own checkpoint may be newer than the stored model
            rounds, air_s = max((stored.rounds, stored.air_s), self._logged)
            stored = stored.model_copy(update={"rounds": rounds, "air_s": air_s})
        return FirstModel(
            is_source=device == source,
            frozen_hash=common,
            root=self._root,
            stored=stored,
            epoch=self._epochs.get(device),
        )

    def resume(self, device: int) -> Resume | None:
        """Return where a device continues; None if it begins with round 0."""
        first = self.first_model(device)
        if first is None or first.stored is None or first.stored.has_own_checkpoints:
            return None
        rounds = first.stored.rounds
        return Resume(rounds=rounds, checkpoint="", faults_from=rounds + 1, anew=True)
