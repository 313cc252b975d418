"""A damaged checkpoint is never loaded."""

import pytest
import torch

from node.host.checkpoint import DamagedCheckpoint, read_checkpoint, write_checkpoint
from protocol.host.storage.checksums import is_intact

DAMAGES = {
    "empty": lambda data: b"",
    "truncated": lambda data: data[:-1],
    "zeros": lambda data: bytes(len(data)),
    "zeros in a tensor": lambda data: data[:-8] + bytes(8),
    "a bit in the state": lambda data: data.replace(b"123456789", b"123456788"),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_is_found(tmp_path, damage):
    write_checkpoint(file := tmp_path / "checkpoint", {"x": torch.ones(100_000), "crc32": 123456789})
    assert is_intact(file)
    file.write_bytes(DAMAGES[damage](file.read_bytes()))
    assert not is_intact(file)
    with pytest.raises(DamagedCheckpoint):
        read_checkpoint(file, torch.device("cpu"))
