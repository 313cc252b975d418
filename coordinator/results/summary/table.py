"""The table of a run's results."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TypeAlias

from rich.console import Console
from rich.table import Table
from rich.text import Text

from coordinator.results.summary.data_lines import data_lines
from coordinator.results.summary.differences import shown
from coordinator.results.summary.fields import SummaryFields
from coordinator.results.summary.majority import majority_notes
from coordinator.results.summary.site_scores import site_table, verdict_tables
from coordinator.results.summary.table_parts import add_groups_, left_table, or_dash
from coordinator.results.summary.traffic_tables import traffic_tables
from coordinator.results.summary.waiting import waiting_parts
from protocol.data.epsilon_caveats import MARK
from protocol.host.storage.run_files import SAMPLE
from protocol.wire.class_counts import CLASS_METRICS
from protocol.wire.messages.from_device import Way
from protocol.wire.messages.validation import R2, VALIDATION_LOSS, metric_title
from protocol.wire.training_metrics import IN_TRAINING
from protocol.wording import name_devices

MAX_METRICS = 8
"""Metrics of scripts that the table shows besides the score; summary.json has all."""
_WAYS: dict[Way, str] = {
    "shared_memory": "shared memory",
    "tcp_aes_gcm": "TCP, AES-GCM",
    "tcp_curve": "TCP, CurveZMQ",
    "tcp_clear": "TCP, unencrypted",
}
_CONDITIONS = {
    "isolated": "devices train alone and exchange nothing",
    "ideal": "no packet loss, and also no airtime or radio energy",
    "faultless": "without the planned faults",
    "centralized": "one device trains on the pooled data, and is scored on all test rows",
}
"""What each condition of `--compare` changes."""

Rows: TypeAlias = dict[str, Callable[[SummaryFields], str]]


def print_summary(summary: SummaryFields, console: Console) -> None:
    """Print the tables, a sample of the model's output if there is one, and the run folder."""
    for part in summary_parts(summary):
        console.print(part, soft_wrap=isinstance(part, Text), highlight=False)


def summary_parts(summary: SummaryFields) -> list[Table | Text]:
    """Return the tables of a run and the lines below them, for a terminal or a notebook."""
    sample = Path(summary.run_dir) / SAMPLE
    return [
        site_table(summary) if summary.metrics_per_device else summary_table(summary),
        *(traffic_tables(summary.real_traffic) if summary.real_traffic else ()),
        *(waiting_parts(summary.waiting) if summary.waiting else ()),
        *verdict_tables(summary),
        *map(Text, majority_notes(summary)),
        *map(Text, data_lines(summary.epsilon_caveats, ())),
        *([Text(sample.read_text("utf-8"))] if sample.is_file() else []),
        Text(f"run folder: {summary.run_dir}"),
    ]


def summary_table(summary: SummaryFields) -> Table:
    """Return the table: one column for the run, and one for each run that it is compared with.

    A row is left out if it applies to none of the runs.
    """
    columns = {"run": summary} | summary.compare
    runs = list(columns.values())
    notes = [f"{name}: {_CONDITIONS[name]}" for name in summary.compare if name in _CONDITIONS]
    if "isolated" in summary.compare and summary.has_local_tests:
        notes.append(
            "each device is tested only on data like its own, which favours isolated devices; "
            "data.test_file gives sites a common test set, and data.test_mix = common does not deal it out"
        )
    if "isolated" in summary.compare and summary.base_stations > summary.compare["isolated"].base_stations:
        notes.append(
            f"all {summary.devices:,} isolated devices train, also the base stations, so a common data set "
            f"is split into more parts than the {summary.devices - summary.base_stations:,} of the run"
        )
    if "isolated" in summary.compare and summary.joules_extra:
        notes.append("isolated devices have no policy, so they pay none of its extra costs")
    if summary.transport == "memory":
        notes.append("wall-clock times are those of devices that take turns in one process")
    table = left_table(
        title=summary.run_id,
        min_width=60,
        caption="\n".join(notes) or None,
    )
    table.add_column("", overflow="fold")
    for name in columns:
        table.add_column(name, justify="right", overflow="fold")
    status = {"status": _status_rows(runs)}
    groups = {
        **({} if all(s.valid for s in runs) else status),  # invalid results must not be read as an answer
        "learning": _learning_rows(summary),
        "privacy": _privacy_rows(summary),
        "policy": _policy_rows(runs),
        "communication": _communication_rows(runs),
        "time": _time_rows(runs),
        "simulated energy": _energy_rows(runs),
        **status,
    }
    add_groups_(
        table,
        {
            heading: {label: [value(s) for s in runs] for label, value in rows.items()}
            for heading, rows in groups.items()
        },
    )
    return table


def _learning_rows(summary: SummaryFields) -> Rows:
    rows = _logged_rows(summary) if summary.rounds_of_scripts else _task_rows(summary)
    rows["consensus distance"] = lambda s: or_dash(s.consensus_distance, ".4g")
    rows["reach (devices)"] = _reach
    if summary.attackers:
        rows["Byzantine devices, not scored"] = lambda s: str(list(s.attackers)) if s.attackers else "-"
    return rows


def _reach(summary: SummaryFields) -> str:
    if summary.reach is None:
        return "unknown"
    gone = {*summary.devices_lost, *summary.devices_absent, *summary.attackers}
    gone |= {relay for relay in range(summary.base_stations) if not summary.reach.devices[relay]}
    counts = [count for device, count in enumerate(summary.reach.devices) if device not in gone] or [0]
    num_training = summary.devices - summary.base_stations
    return " to ".join(f"{n:,}" for n in sorted({min(counts), max(counts)})) + f" of {num_training:,}"


def _privacy_rows(summary: SummaryFields) -> Rows:
    if summary.epsilon is None:
        return {}
    return {
        "epsilon, worst device": lambda s: or_dash(s.epsilon, ".4g") + f" ({MARK})" * bool(s.epsilon_caveats),
        "private steps per device, minimum": lambda s: or_dash(
            min(s.private_steps_per_device, default=None), ","
        ),
    }


def _policy_rows(runs: Sequence[SummaryFields]) -> Rows:
    def mean(name: str, spec: str) -> Callable[[SummaryFields], str]:
        return lambda s: or_dash(getattr(s.policy, f"{name}_mean", None), spec)

    if not any(s.policy for s in runs):
        return {}
    of_radio = {
        "  power, mean (dBm)": mean("tx_power_dbm", ".1f"),
        "  share of the band, mean": mean("band_share", ".1%"),
    }
    return {
        "devices that train": mean("trains", ".1%"),
        "  local steps, mean": mean("local_steps", ".3g"),
        "devices that send": mean("sends", ".1%"),
        **(of_radio if _has_radio(runs) else {}),
        "  bits per parameter, mean": mean("bits", ".3g"),
    }


def _has_radio(runs: Sequence[SummaryFields]) -> bool:
    return any(s.radio != "ideal" for s in runs)


def _communication_rows(runs: Sequence[SummaryFields]) -> Rows:
    """Return the rows of the traffic; counts of errors appear only if some run has one."""
    rows: Rows = {"bytes sent": lambda s: f"{s.bytes_sent:,}"}
    if any(s.radio == "digital" and s.tx_bytes for s in runs):
        rows["bytes transmitted by radio"] = lambda s: or_dash(s.tx_bytes, ",")
    if any(s.packets_lost or (s.packets_sent and s.radio != "ideal") for s in runs):
        rows["packets sent"] = lambda s: f"{s.packets_sent:,}"
        rows["packets lost, either direction"] = lambda s: _share(s.packets_lost, s.packets_sent)
    rare: Rows = {
        "packets with CRC errors": lambda s: _share(s.packets_corrupted, s.packets_sent + s.packets_resent),
        "packets retransmitted": lambda s: f"{s.packets_resent:,}",
        "bit errors": lambda s: f"{s.bit_errors:,}",
        "frames past the round deadline": lambda s: f"{s.frames_missing_air:,}",
        "frames not delivered by the host": lambda s: f"{s.frames_missing_wall:,}",
        "frames of lost or ended devices": lambda s: f"{s.frames_missing_dead:,}",
        "packets with non-finite numbers": lambda s: _share(s.packets_not_finite, s.packets_sent),
        "values out of the codec's range": lambda s: f"{s.values_out_of_range:,}",
    }
    rows |= {label: value for label, value in rare.items() if any(value(s).split()[0] != "0" for s in runs)}
    if any(s.aggregation_mse is not None for s in runs):
        rows["aggregation error, MSE"] = lambda s: or_dash(s.aggregation_mse, ".3g")
        rows["  normalised (NMSE)"] = lambda s: or_dash(s.aggregation_nmse, ".3g")
    if any(s.aggregation_nmse_active != s.aggregation_nmse for s in runs):
        rows["  NMSE without silent senders"] = lambda s: or_dash(s.aggregation_nmse_active, ".3g")
    if any(s.stale_rounds_mean is not None for s in runs):
        rows["staleness, mean (rounds)"] = lambda s: or_dash(s.stale_rounds_mean, ".2f")
    if any(s.large_payload_bytes for s in runs):
        rows["transport of large payloads"] = lambda s: _ways(s.large_payload_bytes or {})
    return rows


def _time_rows(runs: Sequence[SummaryFields]) -> Rows:
    simulated = {
        "simulated time (s)": ("air_s", ".2f"),
        "  computing, mean (s)": ("compute_air_s", ".2f"),
        "  added by the policy, mean (s)": ("extra_air_s", ".2f"),
        "  waiting for slots, mean (s)": ("slot_wait_air_s", ".2f"),
        "airtime, all devices (s)": ("tx_air_s", ".2f"),
    }
    return {
        **_cost_rows(runs, simulated),
        "wall-clock time (s)": lambda s: f"{s.wall_s:.2f}",
        "  round, median (s)": lambda s: or_dash(s.round_wall_s_p50, ".4f"),
        "  round, 95th percentile (s)": lambda s: or_dash(s.round_wall_s_p95, ".4f"),
        "wall-clock start-up (s)": lambda s: f"{s.startup_wall_s:.2f}",
        "stragglers": lambda s: (
            name_devices(s.stragglers.devices) if s.stragglers and s.stragglers.devices else "-"
        ),
    }


def _energy_rows(runs: Sequence[SummaryFields]) -> Rows:
    simulated = {
        "energy, all devices (J)": ("joules", ".4g"),
        "  computing (J)": ("joules_compute", ".3g"),
        "  sending (J)": ("joules_tx", ".3g"),
        "  receiving (J)": ("joules_rx", ".3g"),
        "  idling (J)": ("joules_idle", ".3g"),
        "  added by the policy (J)": ("joules_extra", ".3g"),
    }
    return _cost_rows(runs, simulated)


def _cost_rows(runs: Sequence[SummaryFields], costs: Mapping[str, tuple[str, str]]) -> Rows:
    """Return the rows of the simulated costs that some run has; costs: field and format by label."""

    def cost(field: str, form: str) -> Callable[[SummaryFields], str]:
        return lambda s: or_dash(getattr(s, field), form)

    return {
        label: cost(field, form)
        for label, (field, form) in costs.items()
        if any(s.shows_simulated_costs and getattr(s, field) for s in runs)
    }


def _status_rows(runs: Sequence[SummaryFields]) -> Rows:
    def chosen(setting: str) -> Callable[[SummaryFields], str]:
        return lambda s: shown(s.choices.get(setting, "-"))

    rows: Rows = {
        "results": _validity,
        "rounds": lambda s: _rounds(s) + ("" if s.how == "finished" else f" ({s.how})"),
        "devices": lambda s: (
            f"{s.devices}"
            + (f", lost {list(s.devices_lost)}" if s.devices_lost else "")
            + (f", did not join {list(s.devices_absent)}" if s.devices_absent else "")
            + (f", left early {list(s.devices_left)}" if s.devices_left else "")
            + (f", diverged {list(s.devices_diverged)}" if s.devices_diverged else "")
        ),
    }
    if any(s.epochs for s in runs):
        rows["epochs"] = lambda s: f"{s.epochs.done} of {s.epochs.total} (resumable)" if s.epochs else "all"
    if any(s.clients for s in runs):
        rows["clients"] = lambda s: f"{s.clients:,}" if s.clients else "-"
    if any(s.warnings for s in runs):
        rows["warnings"] = lambda s: str(len(s.warnings))
    if runs[0].faults_met:
        rows["devices with each planned fault"] = lambda s: ", ".join(map(str, s.faults_met))
    for setting in sorted({setting for s in runs for setting in s.choices}):
        if len({s.choices[setting] for s in runs if setting in s.choices}) > 1:
            rows[f"{setting}, chosen"] = chosen(setting)
    return rows


def _validity(summary: SummaryFields) -> str:
    """Return the state of the results; beside a warning, "valid" alone would read as approval."""
    if not summary.valid:
        return "INVALID"
    return "valid, see warnings" if summary.warnings else "valid"


def _rounds(summary: SummaryFields) -> str:
    longest = max(summary.rounds_of_scripts, default=0)
    return f"{summary.rounds} to {longest}" if longest > summary.rounds else f"{summary.rounds}"


def _task_rows(summary: SummaryFields) -> Rows:
    tenth = f"test {summary.score.name}, {10 if summary.score.higher_is_better else 90}th percentile"
    holder = "client" if summary.has_local_tests else "device"
    return {
        f"test {summary.score.name}, mean": lambda s: or_dash(s.score_mean, ".4f"),
        **({tenth: lambda s: or_dash(s.score_p10, ".4f")} if summary.has_local_tests else {}),
        f"test {summary.score.name}, worst {holder}": lambda s: or_dash(s.score_worst, ".4f"),
        **(
            {f"test {summary.score.name}, averaged model": lambda s: or_dash(s.mean_model_score, ".4f")}
            if summary.mean_model_metrics
            else {}
        ),
        **(_class_rows(summary) if summary.majority_accuracy else {}),
        **_validation_rows(summary),
        "training loss, mean": lambda s: or_dash(s.loss_mean, ".4f"),
    }


def _validation_rows(summary: SummaryFields) -> Rows:
    rows: Rows = {}
    if R2 in summary.metrics_mean:
        rows["test R², mean"] = lambda s: or_dash(s.metrics_mean.get(R2), ".4f")
    if set(summary.models_in_use.values()) - {"common"}:
        for name in summary.metrics_in_use:
            rows[f"test {metric_title(name)}, models in use"] = partial(_in_use, name)
    if summary.best_round is not None:
        rows["best round, by validation"] = lambda s: or_dash(s.best_round, ",")
        rows["validation loss, mean"] = lambda s: or_dash(s.metrics_mean.get(VALIDATION_LOSS), ".4f")
    if summary.final_rounds:
        rows["rounds on all rows, after these scores"] = lambda s: f"{s.final_rounds:,}"
    return rows


def _in_use(metric: str, summary: SummaryFields) -> str:
    text = or_dash(summary.metrics_in_use.get(metric), ".4f")
    num_judged = len(summary.models_in_use)
    is_partial = 0 < num_judged < summary.devices - summary.base_stations
    return f"{text} ({num_judged} of {summary.devices} devices)" if is_partial else text


def _class_rows(summary: SummaryFields) -> Rows:
    def metric(field: str, name: str) -> Callable[[SummaryFields], str]:
        return lambda s: or_dash(getattr(s, field).get(name), ".4f")

    rows: Rows = {"share of most frequent class": lambda s: or_dash(s.majority_accuracy, ".4f")}
    for name, title in CLASS_METRICS.items():
        for field, whose in ("metrics_mean", "devices"), ("mean_model_metrics", "averaged model"):
            if name in getattr(summary, field):
                rows[f"{title}, {whose}"] = metric(field, name)
    return rows


def _logged_rows(summary: SummaryFields) -> Rows:
    """Return rows for what scripts have logged: the score, the loss, and the first other metrics."""

    def mean_of(name: str) -> Callable[[SummaryFields], str]:
        return lambda s: or_dash(s.metrics_mean.get(name), ".4g")

    score, rows = summary.score, Rows()
    if summary.score_mean is not None:
        if summary.scored_model:
            rows["scored model"] = lambda s: s.scored_model or "the saved one"
        rows[f"{score.name}, mean"] = mean_of(score.name)
        rows[f"{score.name}, worst device"] = lambda s: or_dash(
            s.score_worst if s.score == score else None, ".4g"
        )
    if summary.loss_mean is not None:
        rows["first training loss, mean"] = lambda s: or_dash(s.first_loss_mean, ".4f")
        rows["last training loss, mean"] = lambda s: or_dash(s.loss_mean, ".4f")
    names = sorted(summary.metrics_mean, key=lambda name: name.startswith(IN_TRAINING))
    others = [name for name in names if name != score.name][:MAX_METRICS]
    rows |= {f"{name}, mean": mean_of(name) for name in others}
    return rows or {"metrics (peer.log)": lambda _: "none"}


def _ways(num_bytes: Mapping[Way, int]) -> str:
    total = sum(num_bytes.values())
    return "\n".join(f"{part / total:.1%} {_WAYS[way]}" for way, part in num_bytes.items()) or "-"


def _share(part: int, whole: int) -> str:
    return f"{part:,} ({part / whole:.2%})" if whole else "0"
