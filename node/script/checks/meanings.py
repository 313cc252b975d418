"""What gives a model's weights their meaning without being exchanged, as short fingerprints."""

import json
from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b

from node.script.checks.buffers import BufferSketch, are_different, buffer_sketches
from node.script.checks.configuration import configuration_entries
from node.script.checks.probe import name_tensors
from node.script.model import ScriptModel

MAX_ENTRIES = 48
_HASH_CHARACTERS = 4


@dataclass(frozen=True)
class Meanings:
    """Those of one device, by name. Neighbours get hashes of the names, and each device names its own."""

    configuration: Mapping[str, str] = field(default_factory=dict)
    """The hash of each entry."""
    buffers: Mapping[str, BufferSketch] = field(default_factory=dict)

    def packed_configuration(self) -> str:
        """Return the hashes of each name and its value, in a row."""
        return "".join(_hash(name) + value for name, value in self.configuration.items())

    def packed_buffers(self) -> dict[str, tuple[float, ...]]:
        """Return the sums by a hash of name and shapes, so that tables of other lengths are not compared."""
        return {_hash([name, one.shapes]): one.sums for name, one in self.buffers.items()}

    def differences(self, configuration: str, buffers: Mapping[str, Sequence[float]]) -> Iterator[str]:
        """Yield warnings for the packed fingerprints of another device.

        What only one device has is no difference, since the releases of their libraries may differ.
        """
        size = _HASH_CHARACTERS
        hashes = [configuration[start : start + size] for start in range(0, len(configuration), size)]
        entries = dict(zip(hashes[::2], hashes[1::2], strict=False))
        if names := [
            name for name, own in self.configuration.items() if entries.get(_hash(name), own) != own
        ]:
            yield (
                f"the devices differ in {name_tensors(sorted(names))}, so the averaged weights mean "
                "something else on each; use one configuration and tokenizer, and sort lists of labels"
            )
        if names := [
            name
            for name, own in self.buffers.items()
            if are_different(own.sums, buffers.get(_hash([name, own.shapes]), own.sums))
        ]:
            yield (
                f"{name_tensors(sorted(names))}: buffers outside the state_dict differ between the devices, "
                "so the averaged weights mean something else on each; use persistent=True, so that "
                "hearsay.join copies them, or list them in model.local if they should differ"
            )


class OwnMeanings:
    """Follows a model from `join` to its first exchange. A buffer that changes meanwhile is no constant."""

    def __init__(self, model: ScriptModel, processor: object) -> None:
        self._module = model.joined
        self._frozen = frozenset(model.roles.frozen)
        self._processor = processor
        self._first = buffer_sketches(self._module, self._frozen)

    def read(self) -> Meanings:
        """Return the fingerprints as they are now."""
        entries = list(configuration_entries(self._module, self._processor).items())[:MAX_ENTRIES]
        buffers = buffer_sketches(self._module, self._frozen)
        return Meanings(
            {name: _hash(value) for name, value in entries},
            {name: one for name, one in buffers.items() if self._first.get(name) == one},
        )


def _hash(value: object) -> str:
    digest = blake2b(json.dumps(value).encode(), digest_size=_HASH_CHARACTERS * 3 // 4).digest()
    return b64encode(digest).decode()
