"""Exceptions of this project.

HearsayError
 +-- BadInput      unusable user input: one line, exit code 2
 |    +-- SiteUnusable  no other run would help: a revoked invitation, a folder or a port
 |    +-- QuotingInput  the message may quote data, so a site sends only its subject
 |    +-- PrivateInput  the message may quote data, so other hosts get another text
 |         +-- PolicyRefusal  a site policy forbids the experiment
 +-- CannotJoin    an invited site cannot take part in this run: one line, exit code 5
 +-- FrameError    received bytes that are not a frame of this run: counted and dropped
 +-- RunError      a run could not start or failed: one line, exit code 1
 |    +-- DevicesLost   no device can continue alone, but all may from their checkpoints
 +-- EndedAlone    a site has had no exchange near the end: one line, exit code 4
 +-- Interrupted   the user stopped a run before it began: nothing is kept
 +-- Leave         (node/control/control.py) a device abandons its round and leaves the run
"""

import difflib
from collections.abc import Iterable
from pathlib import Path

EXIT_FAILED = 1
EXIT_BAD_INPUT = 2
EXIT_LEFT = 3
"""A device left before its start, or a script amid its loop: stopped, or too long without a coordinator."""
EXIT_ALONE = 4
EXIT_CANNOT_JOIN = 5
EXIT_SIGNAL = 128
"""Exit code after a signal: this value plus the signal's number."""


class HearsayError(Exception):
    """Base class of all exceptions that this project raises deliberately."""


class BadInput(HearsayError):
    """A setting, file or argument is invalid. The message says what, where, and what would work."""


class SiteUnusable(BadInput):
    """A site needs its owner, whatever the coordinator runs."""


class PrivateInput(BadInput):
    """Bad input whose message may quote a device's data. The coordinator gets `shared` instead."""

    def __init__(self, message: str, shared: str = "") -> None:
        super().__init__(message)
        self.shared = shared


class QuotingInput(BadInput):
    """Bad input whose message may quote a row of the data.

    A site sends the coordinator only `subject`, a description without data, and the error's file and line.
    """

    def __init__(self, message: str, subject: str = "") -> None:
        super().__init__(message)
        self.subject = subject


class PolicyRefusal(PrivateInput):
    """A rule of the site policy forbids the experiment."""

    exit_code = EXIT_BAD_INPUT
    """The exit code of a script. It becomes EXIT_CANNOT_JOIN if a coordinator may offer another run."""


class CannotJoin(HearsayError):
    """A site cannot take part in the coordinator's present run. The reason has been printed."""


class FrameError(HearsayError):
    """Received bytes are not a frame of this run."""


class RunError(HearsayError):
    """A run could not start or could not continue."""


class DevicesLost(RunError):
    """A run has lost devices without which no other can continue."""

    folder: Path | None = None
    """The run folder, once it is known."""


class EndedAlone(HearsayError):
    """A site has stored its model, but exchanged with no neighbour near the end of the run."""


class Interrupted(HearsayError):
    """The user stopped a run before it began."""


def nearest(word: str, known: Iterable[str]) -> str:
    """Return a hint with the known word closest to a misspelt one, or with all known words."""
    known = sorted(known)
    match = difflib.get_close_matches(word, known, n=1, cutoff=0.5)
    return f"did you mean {match[0]!r}?" if match else f"expected one of: {', '.join(known)}"
