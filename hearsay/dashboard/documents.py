"""The JSON that the page gets of a run, from the server or embedded in one file.

Rounds count from 1. A number that is unknown or not finite is null.
"""

from contextlib import suppress

import numpy as np
from pydantic import ValidationError
from pydantic_core import to_json

from coordinator.results.folder.run_folder import keeps_rounds
from coordinator.results.history.energy_totals import by_device
from coordinator.results.history.history import LOSS, MEAN_MODEL
from coordinator.results.history.run_state import DeviceState
from coordinator.results.history.thinning import DeviceCurve
from coordinator.results.log.events import Started
from coordinator.results.summary.analog_costs import NOISY
from coordinator.results.summary.majority import NO_BETTER
from coordinator.results.summary.summary import Summary, summarise
from coordinator.results.summary.waiting import Stragglers
from hearsay.dashboard.bad_links import find_bad_links, has_collisions
from hearsay.dashboard.follower import Follower
from hearsay.dashboard.run_files import read_sample, read_stored_summary
from hearsay.dashboard.run_record import RunRecord
from hearsay.dashboard.settings import setting_rows, with_origins
from hearsay.dashboard.stage_times import STAGES, Figures
from hearsay.dashboard.timeline import AIR_STAGES, Span, ratio
from protocol.arrays import Floats
from protocol.errors import BadInput
from protocol.experiment.sections.radio import Radio
from protocol.stored.formats.settings import Object
from protocol.wire.messages.from_device import Score

MAX_FRAME_NUMBERS = 400_000
"""Most numbers of all frames that the page gets at once: some 2 MB."""
_NOT_SHOWN = {"run_dir", "pids", "compare", "joules_per_link"}
_LINK_COLUMNS = ("a", "b", "loss", "missing", "packets", "snr_db", "planned_loss", "is_bad")


def encode(document: object) -> bytes:
    """Return a document as JSON on one line, which may also stand in a script element."""
    return to_json(document, inf_nan_mode="null").replace(b"<", rb"\u003c")


def run_document(id_: str, follower: Follower) -> Object:
    """Return all about a run but its earlier frames."""
    experiment, record = follower.experiment, follower.record
    faults = [follower.fault] if follower.fault else []
    document: Object = {
        "id": id_,
        "version": follower.version,
        "name": experiment.name if experiment else "",
        "run_id": "",
        "status": follower.status if follower.is_readable else "failed",
        "reading": follower.reading,
        "rounds": 0,
        "rounds_planned": experiment.planned_rounds if experiment else None,
        "clients": record.history.started.clients if record else 0,
        "settings": with_origins(setting_rows(experiment), follower.origins) if experiment else (),
        "score": Score(),
        "valid": None,
        "invalid_reason": "",
        "warnings": faults,
        "notes": [],
        "sample": None,
        "summary": None,
        "curves": {},
        "stages": STAGES,
        "devices": [],
        "stragglers": Stragglers(),
        "links": {name: [] for name in _LINK_COLUMNS},
        "incidents": [],
        "bounds_m": [0, 0, 0, 0],
        "layout": None,
        "moves": False,
        "has_radio": True,
        "has_collisions": False,
        "frame": None,
    }
    if record is None or experiment is None or not follower.is_readable:
        return document
    started = record.history.started
    has_radio = started.radio != "ideal" and bool(started.edges)
    layout = record.positions.layout
    document |= {
        "run_id": started.run_id,
        "rounds": record.rounds,
        "score": record.score,
        "has_parts": record.history.has_parts,
        "notes": started.data_notes,
        "sample": read_sample(follower.folder),
        "curves": run_curves(record, read_stored_summary(follower.folder)),
        "stages": [stage for stage in STAGES if has_radio or stage != "channel"],
        "devices": _devices(record, record.timeline.times.figures()),
        "links": _links(record, experiment.radio),
        "incidents": list(record.incidents),
        "bounds_m": record.positions.bounds_m,
        "layout": None if layout is None else layout.round(4).tolist(),
        "moves": record.positions.moves,
        "has_radio": has_radio,
        "has_collisions": has_collisions(experiment.radio),
        "frame": _frames(record, max_numbers=0)[-1],
    }
    try:
        summary = _summary(follower, record)
        restarts = follower.status == "stopped" and not (started.has_script or keeps_rounds(follower.folder))
    except (BadInput, OSError, ArithmeticError, LookupError, ValueError) as error:  # of damaged files
        return document | {"warnings": [*started.warnings, *faults, f"no summary: {error}"]}
    leading = summary.reach.warnings if summary.reach else ()
    return document | {
        "stragglers": summary.stragglers or Stragglers(),
        "score_warning": next((line for line in summary.warnings if NO_BETTER in line), ""),
        "noise_warning": next((line for line in summary.warnings if line.startswith(NOISY)), ""),
        "restarts": restarts,
        "valid": summary.valid,
        "invalid_reason": summary.invalid_reason,
        "warnings": [*dict.fromkeys((*leading, *summary.warnings, *summary.epsilon_caveats)), *faults],
        "summary": summary.model_dump(exclude=_NOT_SHOWN),
    }


def frames_document(follower: Follower, max_numbers: int = MAX_FRAME_NUMBERS) -> list[Object]:
    """Return the frames of a run's slider, the oldest first."""
    return _frames(follower.record, max_numbers) if follower.record and follower.is_readable else []


def _summary(follower: Follower, record: RunRecord) -> Summary:
    """Return the summary so far. The stored one of a run that is over also knows the final parameters."""
    assert follower.experiment is not None
    history = record.history
    so_far = summarise(history, follower.experiment, [], follower.folder)
    so_far = so_far.model_copy(update={"consensus_distance": record.distance})
    if follower.status not in ("finished", "stopped", "failed"):
        return so_far
    stored: Object = read_stored_summary(follower.folder) | {"compare": {}}
    is_current = follower.reading is not None or stored.get("wall_s") == history.ended.wall_s
    if is_current and stored.get("how") == follower.status:
        with suppress(ValidationError):
            return Summary.model_validate(so_far.model_dump() | stored)
    return so_far


def _num_shown(record: RunRecord) -> int:
    """Return the number of rounds in curves and frames: in an unfinished run, those that all have done."""
    history = record.history
    if not history.has_ended:
        return history.num_measured
    return history.num_rounds if history.ended.how == "finished" else record.rounds


def run_curves(record: RunRecord, stored: Object) -> Object:
    """Return the curves of a run by name, each with its values on all axes; `stored` is its summary.json."""
    history = record.history
    honest, num_rounds = history.honest(range(history.num_devices)), _num_shown(record)
    curves = {"consensus": history.consensus.over([0])} | {
        name if name == LOSS else f"metrics/{name}": one.over(honest, num_rounds, history.keeping_last(name))
        for name, one in history.curves.items()
        if honest
    }
    for name, series in history.error_curves.items():
        curves.setdefault(f"metrics/{name}", series.over(honest or [0], num_rounds))
    for name, series in history.mean_model_curves.items():
        curves[f"metrics/{MEAN_MODEL}{name}"] = series.over([0], num_rounds)
    # A point may lack devices, score parts of the test set, or span many rounds; the final results do not.
    finals = {
        "consensus": "consensus_distance",
        f"metrics/{record.score.name}": "score_mean",
        f"metrics/{MEAN_MODEL}{record.score.name}": "mean_model_score",
    }
    for name, field in finals.items() if stored.get("wall_s") == history.ended.wall_s else ():
        if name in curves and isinstance(stored.get(field), float):
            curves[name].mean[-1:] = stored[field]
    return {name: _curve(curve, record) for name, curve in curves.items() if len(curve.rounds)}


def _curve(curve: DeviceCurve, record: RunRecord) -> Object:
    costs, is_simulated = record.timeline.costs(curve.rounds), record.history.started.clock != "wall"
    return {
        "mean": listed(curve.mean, 6),
        "low": listed(curve.low, 6),
        "high": listed(curve.high, 6),
        "round": curve.rounds.round(2).tolist(),
        "wall_s": listed(costs["wall_s"], 6),
        "air_s": listed(costs["air_s"], 6) if is_simulated else None,
        "bytes": costs["bytes"].round().tolist(),
        "joules": listed(costs["joules"], 6) if is_simulated else None,
        "block": curve.block,
    }


def _devices(record: RunRecord, figures: Figures) -> list[Object]:
    started, totals = record.history.started, record.history.devices
    wall_s = {
        time: {name: listed(figures[time][name], 4) for name in ("mean", "p50", "p95", "p99")}
        for time in (*STAGES, "round")
    }
    return [
        {
            "device": number,
            **status._asdict(),
            "attack": started.attackers.get(number, ""),
            "diverged": device.diverged,
            "returns": device.returns,
            "round": total.last_round + 1,
            "loss": total.loss,
            "score": total.metrics.get(record.score.name),
            "num_samples": record.history.started.num_samples[number],
            "bytes_sent": total.bytes_sent,
            "packets_sent": sum(link.packets_sent for link in total.links.values()),
            "packets_lost": sum(link.packets_lost for link in total.links.values()),
            "choices": total.choices and total.choices.means(),
            "joules": None if started.clock == "wall" else {"total": joules.total, **vars(joules)},
            "wall_s": {time: {name: of[name][number] for name in of} for time, of in wall_s.items()},
        }
        for number, (device, status, total, joules) in enumerate(
            zip(record.devices, record.history.statuses(len(totals)), totals, by_device(totals), strict=True)
        )
    ]


def _links(record: RunRecord, radio: Radio) -> Object:
    """Return the links of the whole run, the worst first."""
    started = record.history.started
    planned = {(min(edge.devices), max(edge.devices)): edge for edge in started.edges}
    sums = {pair: [0] * 5 for pair in _fixed_links(started)}
    for (device, other), link in record.history.links.items():
        row = sums.setdefault((min(device, other), max(device, other)), [0] * 5)
        frames = link.missing.total() - link.missing["dead"]  # a death is not the fault of a link
        packets = link.packets_sent, link.packets_sent_dead, link.packets_lost
        for k, value in enumerate((*packets, frames, frames - link.missing[""])):
            row[k] += value
    sent, unheard, lost, all_frames, missed = np.array(list(sums.values()), dtype=float).reshape(-1, 5).T
    loss, missing = np.minimum(ratio(lost, sent - unheard), 1), ratio(missed, all_frames)
    order = np.argsort(-np.nan_to_num(np.fmax(loss, missing)), kind="stable")
    ends = np.array(list(sums), dtype=np.int64).reshape(-1, 2)[order]
    edges = [planned.get(pair) for pair in sums]
    snr_db = np.array([edge.mean_snr_db if edge else (None, None) for edge in edges], dtype=float)
    snr_db = snr_db.reshape(-1, 2).min(axis=1)
    # The SNRs of a trace only explain its losses, and earlier releases logged some for the ideal radio.
    if started.has_measured_links or started.radio == "ideal":
        snr_db[:] = np.nan
    planned_loss = np.array([edge.packet_loss if edge else (np.nan,) * 2 for edge in edges]).reshape(-1, 2)
    used = record.timeline.link_rounds()
    is_bad = find_bad_links(
        radio,
        loss=loss,
        missing=missing,
        planned=planned_loss,
        rounds=np.minimum([used.get(pair, 0.0) for pair in sums], all_frames / 2),
        air_s=max(device.air_s for device in record.history.devices),
    )
    return {
        "a": ends[:, 0].tolist(),
        "b": ends[:, 1].tolist(),
        "loss": listed(loss[order], 4),
        "missing": listed(missing[order], 4),
        "packets": sent[order].astype(np.int64).tolist(),
        "snr_db": listed(snr_db[order], 4),
        "planned_loss": listed(planned_loss.mean(axis=1)[order], 4),
        "is_bad": is_bad[order].tolist(),
    }


def _frames(record: RunRecord, max_numbers: int) -> list[Object]:
    """Return frames with about so many numbers; the last one has the devices' present states."""
    num_rounds, timeline = _num_shown(record), record.timeline
    frames, states = [], [status.state for status in record.history.statuses(len(record.devices))]
    for span in timeline.spans(num_rounds, max_numbers) or [_before_the_first_round(record)]:
        last = min(span.first + timeline.span_rounds, num_rounds)
        x_m, y_m = record.positions.at(max(last - 1, 0)).T
        devices = zip(record.devices, states, span.has_reported, strict=True)
        frames.append(
            {
                "first": min(span.first + 1, last),
                "round": last,
                "x_m": listed(x_m, 5),
                "y_m": listed(y_m, 5),
                "state": [
                    "alive" if reported else _absence(one, now, last) for one, now, reported in devices
                ],
                "loss": listed(span.loss, 4),
                "score": listed(span.score, 4),
                "wall_s": dict(zip(STAGES, _rounded(span.stages_wall_s.T, 3).tolist(), strict=True)),
                "air_s": dict(zip(AIR_STAGES, _rounded(span.stages_air_s.T, 3).tolist(), strict=True)),
                "links": {
                    "a": span.pairs[:, 0].tolist(),
                    "b": span.pairs[:, 1].tolist(),
                    "loss": listed(span.packet_loss, 3),
                    "missing": listed(span.missing, 3),
                },
            }
        )
        if timeline.choices:
            means = timeline.choices.means(range(span.since, span.first + timeline.span_rounds))
            values = {name: listed(mean, 4) for name, mean in means.items()}
            frames[-1]["choices"] = {"first": span.since + 1, **values}
    frames[-1]["state"] = states
    return frames


def _before_the_first_round(record: RunRecord) -> Span:
    """Return a span with the planned links, and no value."""
    pairs = np.array(_fixed_links(record.history.started), dtype=np.int64)
    of_devices, of_links = np.full(len(record.devices), np.nan), np.full(len(pairs), np.nan)
    wall_s, air_s = (np.full((len(of_devices), len(stages)), np.nan) for stages in (STAGES, AIR_STAGES))
    present = [True] * len(of_devices)
    return Span(0, present, of_devices, of_devices, wall_s, air_s, pairs.reshape(-1, 2), of_links, of_links)


def _fixed_links(started: Started) -> list[tuple[int, int]]:
    """Return the ends of the planned links; none if they change, so that some may never be used."""
    return [] if started.links_change else [(min(edge.devices), max(edge.devices)) for edge in started.edges]


def _absence(device: DeviceState, present_state: str, round_: int) -> str:
    """Return the state of a device in a round that it has not reported."""
    if present_state != "alive" and device.round < round_:
        return present_state
    return "lost" if device.returns else "alive"


def listed(values: Floats, digits: int) -> list[float]:
    """Return values with so many significant digits; NaN for those that are not finite."""
    rounded: list[float] = _rounded(values, digits).tolist()
    return rounded


@np.errstate(divide="ignore", invalid="ignore", over="ignore")
def _rounded(values: Floats, digits: int) -> Floats:
    """Return values with so many significant digits, so that their text is short."""
    scale = 10 ** np.clip(digits - np.ceil(np.log10(np.abs(values))), 0, 22)
    return np.where(np.isfinite(values), np.round(values * scale) / scale, np.nan)
