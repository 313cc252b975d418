"""Invitations, which admit one device each, and the key files of the coordinator and relay that go with them.

All are JSON files of mode 0600 with keys and addresses, and never code.
"""

import json
import os
from pathlib import Path
from tempfile import mkstemp
from typing import Annotated, ClassVar, Self
from urllib.parse import urlsplit
from zlib import crc32

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, NonNegativeInt, ValidationError

from protocol.errors import BadInput
from protocol.host.network.addresses import is_host, tcp_url
from protocol.host.network.keys import JoinKey, Key, KeyPair
from protocol.host.storage.files import flush

VERSION = 1
"""Raised only for a change that earlier releases must refuse; they ignore unknown fields."""
MAX_FILE_BYTES = 16 * 2**20
PEER_INVITATION = "Hearsay invitation without a coordinator"
KNOCK = b"knock"
"""Control message that a coordinator echoes if it admits the sender's invitation. It joins nothing."""
ASK_SHARDING = b"sharding"
"""Likewise, but the answer is the `Sharding` of the run."""
ASK_EXPERIMENT = b"experiment"
"""Likewise, but the answer is the `Welcome` that the sender would get."""
REVOKED = (
    "this invitation was revoked; ask the coordinator's owner for a new one (hearsay invite --replace N)"
)


def parse_address(text: str, option: str = "address") -> str:
    """Return `HOST:PORT` or `tcp://HOST:PORT` as a URL; raises BadInput that names the option."""
    try:
        parts = urlsplit(text if "://" in text else f"tcp://{text}")
        host, port = parts.hostname or "", parts.port
        has_more = parts.path or parts.query or parts.fragment or "@" in parts.netloc
        if parts.scheme == "tcp" and is_host(host) and port and not has_more and text.isprintable():
            return tcp_url(host, port)
    except ValueError:
        pass
    raise BadInput(
        f"{option} {text!r}: expected HOST:PORT, as in alpha:7470, 10.0.0.2:7470 or [fd00::2]:7470"
    )


def _checked_url(text: str) -> str:
    try:
        return parse_address(text)
    except BadInput as error:
        raise ValueError("not an address") from error


Url = Annotated[str, AfterValidator(_checked_url)]


class SecretFile(BaseModel):
    """A file with a secret. Its checksum finds damage in transit, and is no protection against forgery."""

    model_config = ConfigDict(frozen=True, hide_input_in_errors=True)

    KIND: ClassVar[str]
    REMEDY: ClassVar[str]

    def write(self, file: Path) -> None:
        """Write a file that only its owner can read; raises OSError, or BadInput to keep another file."""
        if file.exists() and self.KIND.encode() not in file.read_bytes():
            raise BadInput(f"{file}: exists and is not a {self.KIND}; move it, or use --out DIR")
        fields = self.model_dump(mode="json")
        content = {"kind": self.KIND, "version": VERSION, **fields}
        descriptor, draft = mkstemp(prefix=".hearsay-", dir=file.parent)
        try:
            with os.fdopen(descriptor, "w", encoding="ascii") as opened:
                opened.write(json.dumps(content | {"checksum": _checksum(content)}, indent=2) + "\n")
            flush(Path(draft))
            Path(draft).replace(file)
            flush(file.parent)
        finally:
            Path(draft).unlink(missing_ok=True)

    @classmethod
    def read(cls, file: Path) -> Self:
        """Read such a file; raises BadInput, without a cause that could show a key."""
        try:
            with file.open("rb") as opened:
                content = json.loads(opened.read(MAX_FILE_BYTES))
        except OSError as error:
            raise BadInput(f"{file}: cannot be read ({error.strerror}); {cls.REMEDY}") from error
        except ValueError, RecursionError:
            content = None
        if not isinstance(content, dict) or content.get("kind") not in _KINDS:
            raise BadInput(f"{file}: is damaged, or not a {cls.KIND}; {cls.REMEDY}")
        if content["kind"] != cls.KIND:
            raise BadInput(f"{file}: is a {content['kind']}, not a {cls.KIND}; {cls.REMEDY}")
        if isinstance(version := content.get("version"), int) and version > VERSION:
            raise BadInput(
                f"{file}: has version {version}, and this release reads {VERSION}; upgrade hearsay"
            )
        damaged = BadInput(f"{file}: is damaged or was edited; {cls.REMEDY}")
        if content.pop("checksum", None) != _checksum(content):
            raise damaged
        try:
            return cls.model_validate(content)
        except ValidationError:
            raise damaged from None


def _checksum(content: dict[str, object]) -> str:
    return f"{crc32(json.dumps(content, sort_keys=True).encode()):08x}"


class Invitation(SecretFile):
    """What one site needs to join."""

    KIND = "Hearsay invitation"
    REMEDY = "copy this site's device-N.invitation from the coordinator's host again"

    device: NonNegativeInt
    coordinator: Url
    key: JoinKey


class RelayKey(SecretFile):
    """What a separate relay needs: the secret that checks tickets, and opens no connection."""

    KIND = "Hearsay relay key"
    REMEDY = "use the relay.key that hearsay invite --relay HOST:PORT writes"

    url: Url
    secret: Key = Field(repr=False)


class CoordinatorKey(SecretFile):
    """The coordinator's key pair, and the public keys of the invitations that it admits."""

    KIND = "Hearsay coordinator key"
    REMEDY = "restore it, or delete its folder and invite all sites again with hearsay invite"

    url: Url
    """Address that sites dial."""
    own: KeyPair
    relay: Url | None = None
    """None: the relay runs in the coordinator."""
    admitted: dict[NonNegativeInt, Key] = {}
    revoked: tuple[NonNegativeInt, ...] = ()
    """Devices whose invitation was revoked, and not replaced."""


_KINDS = (Invitation.KIND, PEER_INVITATION, RelayKey.KIND, CoordinatorKey.KIND)


def invitations_of(experiment_file: Path) -> Path:
    """Return the default folder for the invitations of an experiment."""
    return experiment_file.parent / f"{experiment_file.stem}.invitations"
