"""Keys of CurveZMQ, which encrypts connections and lets both ends prove their identity.

A key has 32 bytes, written as 64 hexadecimal digits. Secret keys never appear in messages, logs or errors.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkstemp
from typing import Annotated, TypeAlias

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from protocol.errors import BadInput
from protocol.host.storage.files import MIN_SECRET_BYTES, require_small

Key: TypeAlias = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
STDIN = Path("/dev/stdin")
"""Stands for standard input, also where there is no such file."""


class KeyPair(BaseModel):
    """A public key, and the secret key that proves its possession."""

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    public: Key
    secret: Key = Field(repr=False)


class JoinKey(KeyPair):
    """Content of a run's key file: the pair that all its devices share, and the coordinator's public key."""

    coordinator: Key

    @classmethod
    def of(cls, own: KeyPair, join: KeyPair) -> "JoinKey":
        """Return the key for a coordinator's own pair and the pair that its devices share."""
        return cls(public=join.public, secret=join.secret, coordinator=own.public)


@contextmanager
def key_file(key: BaseModel, file: Path | None = None) -> Iterator[Path]:
    """Write a file with keys that only its owner can read, and remove it at the end; raises BadInput.

    file: None: a new one in the folder for temporary files.
    """
    try:
        descriptor, name = mkstemp(prefix="hearsay-", suffix=".key", dir=file.parent if file else None)
        written = Path(name)
        try:
            with os.fdopen(descriptor, "w", encoding="ascii") as opened:
                opened.write(key.model_dump_json())
            if file:
                written = written.replace(file)
        except OSError:
            written.unlink()
            raise
    except OSError as error:
        raise BadInput(f"{error.filename}: cannot write the run's key there ({error.strerror})") from error
    try:
        yield written
    finally:
        written.unlink(missing_ok=True)


def read_key_file(file: Path) -> JoinKey:
    """Read a key file; raises BadInput."""
    use = "use the file that `hearsay run --listen` names"
    require_small(file, use)
    try:
        with os.fdopen(os.dup(0), "rb") if file == STDIN else file.open("rb") as opened:
            return JoinKey.model_validate_json(opened.read())
    except OSError as error:
        raise BadInput(f"--key {file}: cannot be read ({error.strerror}); {use}") from error
    except ValidationError:  # without its cause, which could show a key
        raise BadInput(f"--key {file}: is not a key file; {use}") from None


def read_secret(file: Path) -> bytes:
    """Read a secret that coordinator and devices share; raises BadInput."""
    make = f"make one with: openssl rand -hex {MIN_SECRET_BYTES}"
    require_small(file, make)
    try:
        secret = file.read_bytes().strip()
    except OSError as error:
        raise BadInput(f"--secret {file}: cannot be read ({error.strerror}); {make}") from error
    if len(secret) < MIN_SECRET_BYTES:
        raise BadInput(f"--secret {file}: has {len(secret)} bytes, needs {MIN_SECRET_BYTES}; {make}")
    return secret
