"""The invitations of a run without a coordinator, and its list of revocations."""

import json
from pathlib import Path
from typing import Self

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    JsonValue,
    NonNegativeInt,
    PositiveInt,
    StrictInt,
    ValidationError,
    model_validator,
)

from protocol.errors import BadInput
from protocol.host.network.invitations import MAX_FILE_BYTES, PEER_INVITATION, Invitation, SecretFile, Url
from protocol.host.network.keys import Key, KeyPair
from protocol.host.storage.files import atomic_file

REVOCATIONS = "revoked.json"
NUM_PORTS = 3
"""Consecutive ports of a site: for control messages, frames, and streams."""
_TICKET = Field("", pattern="^[0-9a-f]{0,128}$", repr=False)


class PeerEntry(BaseModel, frozen=True):
    """One device, as an invitation lists it."""

    address: Url | None
    """Its control port; None for a site that cannot be dialed."""
    public_key: Key
    control_ticket: str = _TICKET
    frame_ticket: str = _TICKET
    """With these, the invitation's holder reaches the device through the relay."""


class PeerInvitation(SecretFile):
    """All that one site needs for a run without a coordinator. Only `key` and the tickets are secret."""

    KIND = PEER_INVITATION
    REMEDY = "copy this site's device-N.invitation again from the host that wrote it"

    run_id: str
    device: NonNegativeInt
    key: KeyPair
    peers: tuple[PeerEntry, ...]
    """All devices, in order."""
    relay: Url | None = None
    release: str
    """Version of Hearsay that wrote the experiment."""
    experiment: dict[str, JsonValue]
    encoding: dict[str, JsonValue] | None = None
    """The schema, if each device has data of its own."""
    written_paths: dict[str, str] = Field(default_factory=dict)
    """The paths of the experiment as its user wrote them, by setting; empty before release 0.6."""

    @model_validator(mode="after")
    def _is_listed(self) -> Self:
        if self.device >= len(self.peers) or self.peers[self.device].public_key != self.key.public:
            raise ValueError("the device is not among the peers")
        return self


def has_no_coordinator(file: Path) -> bool:
    """Say whether a file claims to be an invitation to a run without a coordinator."""
    try:
        with file.open("rb") as opened:
            content = json.loads(opened.read(MAX_FILE_BYTES))
    except OSError, ValueError, RecursionError:
        return False
    return isinstance(content, dict) and content.get("kind") == PEER_INVITATION


def read_invitation(file: Path) -> Invitation | PeerInvitation:
    """Read an invitation of either kind; raises BadInput."""
    return PeerInvitation.read(file) if has_no_coordinator(file) else Invitation.read(file)


class Revocations(BaseModel):
    """The devices that a run no longer admits. It has no secret; sites keep a copy beside the invitation."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    run_id: str
    devices: PositiveInt
    revoked: tuple[StrictInt, ...]

    @classmethod
    def read(cls, file: Path) -> Self:
        """Read the list; raises BadInput."""
        remedy = f"use the {REVOCATIONS} that hearsay invite --revoke N writes"
        try:
            with file.open("rb") as opened:
                found = cls.model_validate(json.loads(opened.read(MAX_FILE_BYTES)))
        except OSError as error:
            raise BadInput(f"{file}: cannot be read ({error.strerror}); {remedy}") from error
        except (ValueError, RecursionError, ValidationError) as error:
            raise BadInput(f"{file}: is damaged, or not a revocation list; {remedy}") from error
        if unknown := [device for device in found.revoked if not 0 <= device < found.devices]:
            raise BadInput(f"{file}: revokes {unknown[0]}, but the devices are 0 to {found.devices - 1}")
        return found

    def write(self, file: Path) -> None:
        """Replace the file; raises OSError."""
        with atomic_file(file, flushed=True) as draft:
            draft.write_text(self.model_dump_json() + "\n", encoding="utf-8")
