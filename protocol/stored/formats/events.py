"""Converts single events of earlier releases. A resumed log mixes formats, so each event is judged alone."""

from typing import Any

from protocol.host.loss import Cause

_COPIES = {
    "started": ("scheme",),
    "scheduled": ("scheme",),
    "report": ("heard", "spent", "pilot", "accuracy", "test_loss"),
}
"""Fields that repeat others under their first names, by kind of event. Releases up to 0.10 could add them."""
_CAUSES: dict[str, Cause] = {
    "killed by SIGKILL": "killed",
    "its process was killed": "killed",
    "exit code unknown": "unknown_exit",
    "exit code 0": "exited",
    "left after": "terminated",
    "silent": "silent",
    "does not answer": "hung",
    "its connection was closed": "disconnected",
    "its process was restarted": "restarted",
}
"""How the reasons of deaths began in releases up to 0.3. These texts are stored data: never reword them."""


def current_event(event: dict[str, Any]) -> dict[str, Any]:
    """Return the JSON object of an event in the current format. A damaged event stays invalid."""
    kind = str(event.get("kind"))
    if kind == "died" and "cause" not in event:
        reason = str(event.get("reason"))
        causes = (cause for start, cause in _CAUSES.items() if reason.startswith(start))
        return event | {"cause": next(causes, "other")}
    return {name: value for name, value in event.items() if name not in _COPIES.get(kind, ())}
