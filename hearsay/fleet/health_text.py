"""The lines that `hearsay status` prints."""

from datetime import timedelta
from time import time

from protocol.data.epsilon_caveats import MARK
from protocol.stored.health import Health
from protocol.stored.site_privacy import PrivacyStatus


def describe_health(one: Health) -> str:
    """Return a line for each thing that is known of a site or a coordinator."""
    now_s = time()
    rows = {
        one.role: f"{one.state}, {'healthy' if one.healthy else 'not healthy'}",
        "detail": one.detail,
        "run": one.run_id and one.run_id + f", as device {one.device}" * (one.device is not None),
        "round": one.round is not None and f"{one.round}" + f" of {one.rounds}" * bool(one.rounds),
        "evaluation": ", ".join(f"{k} {v:.4g}" for k, v in one.metrics.items() if v is not None),
        **{
            f"device {d}": f"heard {_ago(now_s - s)}" if s else "not heard"
            for d, s in one.heard_time_s.items()
        },
        "model": "none" if one.role == "site" else "none in this folder",
        "in use": "",
        "held model": "",
        **_privacy_rows(one.privacy),
        "site policy": one.site_policy,
        "last run": "",
        "to resume": one.resume,
        "last error": "none",
    }
    if one.coordinator_connected is False and one.state != "waiting":
        rows["coordinator"] = "down or unreachable"
    if held := one.held_model:
        score = "" if held.score is None else f", {held.score_name} {held.score:.4g}"
        for choice in held.choices.values():
            score = f" ({choice})"
        rows["held model"] = f"of run {held.run_id}{score}, awaits hearsay approve: {held.reason}"
    if last := one.last_run:
        rows["last run"] = f"{last.run_id or 'joining'} {last.state}"
        if last.round is not None:
            rows["last run"] = f"{rows['last run']} after round {last.round}"
    if model := one.model:
        score = "" if model.score is None else f", {model.score_name} {model.score:.4g}"
        if score and any(choice.model != "common" for choice in model.choices.values()):
            score += " of the common model"
        if score and model.final_rounds:
            score += " before its final rounds"
        rows["model"] = f"of run {model.run_id}, stored {_ago(model.age_s)}{score}"
        choices = (f"device {device}: {choice}" for device, choice in model.choices.items())
        rows["in use"] = f"\n{'':14}".join(choices)
    for name, note in {"last error": one.last_error, "last warning": one.last_warning}.items():
        if note:
            rows[name] = f"{_ago(now_s - note.time_s)}: {note.message}"
    return "\n".join(f"{name:14}{text}" for name, text in rows.items() if text)


def _privacy_rows(privacy: PrivacyStatus | None) -> dict[str, str]:
    rows = {}
    mark = f" ({MARK})"
    if privacy and privacy.epsilon is not None:
        rows["epsilon"] = f"{privacy.epsilon:.4g}{mark * bool(privacy.caveats)}"
    if privacy and privacy.num_runs:
        rows["total epsilon"] = (
            f"{privacy.total_epsilon:.4g}{mark * (not privacy.is_total_guaranteed)} at delta "
            f"{privacy.total_delta:g}, in {privacy.num_runs} private run{'s' * (privacy.num_runs > 1)}"
        )
    return rows


def _ago(age_s: float) -> str:
    return f"{max(0, age_s):.0f} s ago" if age_s < 120 else f"{timedelta(seconds=round(age_s))} ago"
