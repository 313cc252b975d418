"""Tables of a run as pandas DataFrames: one row per device and round, per device, client or directed link.

Columns have the names and units of `summary.json`. Without simulated time (`runtime.clock = "wall"`),
simulated seconds and joules are NaN.
"""
# See docs/decisions/results.md#tables-of-results

from collections import defaultdict
from collections.abc import Iterable
from math import fsum, log10, nan

import pandas as pd

from coordinator.results.history.energy_totals import by_device, has_extra_costs, joules_of
from coordinator.results.history.history import MEAN_MODEL, History
from coordinator.results.history.real_traffic import real_traffic
from coordinator.results.log.choice_totals import ChoiceTotals
from coordinator.results.log.events import Consensus, MeanEvaluated, Thinned
from coordinator.results.log.totals import LinkTotals
from protocol.wire.choice import Choice
from protocol.wire.messages.from_device import ClientScore, Report, Scored

ROUND_COLUMNS = (
    "device",
    "round",
    "local_steps",
    "loss",
    "consensus_distance",
    "air_s",
    "joules",
    "wall_s",
    "bytes_sent",
    "packets_sent",
    "packets_lost",
)
"""Columns of `rounds` apart from the metrics of the task."""
JOULES = ("joules", "joules_compute", "joules_tx", "joules_rx", "joules_idle")


def metric_column(name: str) -> str:
    """Return the column of a metric: its name, or `test_<name>` if another column of `rounds` has that."""
    return f"test_{name}" if name in ROUND_COLUMNS else name


def rounds(run: History) -> pd.DataFrame:
    """Return one row per device and round, with a column for each metric of the task.

    `air_s`, `joules` and `wall_s` count from the start of the run, everything else from the previous round.
    Metrics are NaN in rounds without evaluation. Every device of a round has the consensus distance of all,
    and with `training.evaluate = "mean"` the metrics of the averaged model, as `mean_model_<name>`.
    Only a run with a policy has the columns of its decisions, and only one with an analog radio those of
    the aggregation error and of its transceiver. Batteries that recharge add decisions and their `Charge`.
    With `data.clients`, `client` is the one for which the device stood in.
    The last columns say what happened on the air, and what a channel function and a custom method logged.
    """
    joules, wall_s = [0.0] * run.num_devices, [0.0] * run.num_devices
    names, distances, rows = sorted(run.metrics), dict[int, float](), list[tuple[float, ...]]()
    choices: dict[int, Choice] = {}
    logged: dict[tuple[int, int], dict[str, float]] = {}
    analog: dict[tuple[int, int], dict[str, float]] = {}
    charges: dict[tuple[int, int], dict[str, float]] = {}
    clients: dict[tuple[int, int], dict[str, float]] = {}
    of_mean: dict[int, dict[str, float]] = {}
    last_rows: dict[int, int] = {}
    final: dict[int, dict[str, float]] = {}
    on_air = _OnAir(run)
    for event in run.events:
        if isinstance(event, Scored) and event.device in last_rows and not event.after_stop:
            final.setdefault(last_rows[event.device], {}).update(event.metrics)
        if isinstance(event, MeanEvaluated):
            of_mean[event.round] = event.metrics
        if isinstance(event, Consensus):
            distances[event.round] = nan if event.distance is None else event.distance
        if isinstance(event, Thinned):
            joules[event.device] += joules_of(event.totals)
            wall_s[event.device] += event.totals.wall_s
        if isinstance(event, Report):
            joules[event.device] += joules_of(event)
            wall_s[event.device] += event.wall_s
            logged |= {(device, event.round): one for device, one in event.policy_values.items()}
            if event.analog_values:
                analog[event.device, event.round] = event.analog_values
            if event.charge:
                charges[event.device, event.round] = event.charge._asdict()
            if event.client is not None:
                clients[event.device, event.round] = {"client": event.client}
            on_air.add(event)
            if event.choice:
                choices[len(rows)] = event.choice
            last_rows[event.device] = len(rows)
            rows.append(
                (
                    event.device,
                    event.round,
                    nan if event.local_steps is None else event.local_steps,
                    nan if event.loss is None else event.loss,
                    *(event.metrics.get(name, nan) for name in names),
                    nan,  # the consensus distance is known later
                    event.cost.air_s,
                    joules[event.device],
                    wall_s[event.device],
                    event.bytes_sent,
                    sum(link.packets_sent for link in event.links.values()),
                    sum(link.packets_lost for link in event.links.values()),
                )
            )
    columns = [*ROUND_COLUMNS[:4], *map(metric_column, names), *ROUND_COLUMNS[4:]]
    table = pd.DataFrame(rows, columns=columns)
    for row, metrics in final.items():
        table.loc[row, list(map(metric_column, metrics))] = list(metrics.values())
    if choices:
        table = table.join(_decisions(choices).rename(columns=lambda name: _policy_column(name, run)))
    table = table.sort_values("device", kind="stable", ignore_index=True)
    table["consensus_distance"] = table["round"].map(distances)
    for name in sorted(run.mean_model_curves):
        table[MEAN_MODEL + name] = table["round"].map({k: one.get(name, nan) for k, one in of_mean.items()})
    table = _with_values(table, clients, "data_")
    table = _with_values(table, charges, "device_")
    table = _with_values(table, logged, "policy_")
    table = _with_values(table, analog, "transceiver_")
    table = on_air.added_to(table)
    return _simulated(run, table, ("air_s", "joules"))


class _OnAir:
    """Collects the last columns of `rounds`. Earlier ones, such as a policy's values, keep their names."""

    def __init__(self, run: History) -> None:
        self._has_extra_costs = has_extra_costs(run.devices)
        self._costs: dict[tuple[int, int], dict[str, float]] = {}
        self._arrived = defaultdict[tuple[int, int], list[tuple[float, int]]](list)
        """Each receiver's sum and number of SINRs, by sender and round."""
        self._of_channel: dict[int, dict[str, float]] = {}
        self._stayed = set(run.stayed)
        self._shares_rounds = not run.started.staleness_rounds
        """Whether a frame belongs to the same round at both ends, since only its receiver knows the SINR."""
        self._of_method: dict[tuple[int, int], dict[str, float]] = {}

    def add(self, report: Report) -> None:
        row = report.device, report.round
        self._costs[row] = {"tx_bytes": _or_nan(report.cost.tx_bytes)}
        if self._has_extra_costs:
            self._costs[row] |= {"extra_s": report.cost.extra_air_s, "extra_j": report.cost.extra_j}
        for sender, link in report.links.items():
            if link.num_sinrs and self._shares_rounds:
                self._arrived[sender, report.round].append((link.sinr_sum, link.num_sinrs))
        if report.channel_values:
            self._of_channel[report.round] = report.channel_values
        if report.method_values:
            self._of_method[row] = report.method_values

    def added_to(self, table: pd.DataFrame) -> pd.DataFrame:
        """Return the table with these columns; a round's first scored device gets the channel's values."""
        rows = sorted(self._costs, key=lambda row: (row[0] not in self._stayed, row[0]), reverse=True)
        first = {round_: device for device, round_ in rows}
        for row, costs in self._costs.items():
            arrived = sorted(self._arrived[row])  # or the rounding would depend on the order of the reports
            costs["sinr_db"] = _sinr_db(sum(one for one, _ in arrived), sum(count for _, count in arrived))
        table = _with_values(table, self._costs, "radio_")
        of_channel = {(first[round_], round_): one for round_, one in self._of_channel.items()}
        table = _with_values(table, of_channel, "channel_")
        return _with_values(table, self._of_method, "method_")


def _sinr_db(total: float, count: int) -> float:
    """Return the mean of some linear SINRs in dB, which compares with the planned `mean_sinr_db`."""
    return 10 * log10(total / count) if total else nan


def _with_values(
    table: pd.DataFrame, values: dict[tuple[int, int], dict[str, float]], prefix: str
) -> pd.DataFrame:
    """Return `rounds` with named values by device and round."""
    if not values:
        return table
    rows = zip(table["device"], table["round"], strict=True)
    return _joined(table, [values.get(row, {}) for row in rows], prefix)


def _joined(table: pd.DataFrame, rows: list[dict[str, float]], prefix: str) -> pd.DataFrame:
    """Return a table with further values for each row; a name that is taken gets the prefix."""
    own = pd.DataFrame(rows)
    table = table.copy()
    for name in own:
        column = name
        while column in table or (column != name and column in own):
            column = f"{prefix}{column}"
        table[column] = own[name]
    return table


def _decisions(choices: dict[int, Choice]) -> pd.DataFrame:
    """Return the choices by row of `rounds`, which has their local steps; a silent device has no power."""
    table = pd.DataFrame(choices.values(), index=list(choices))
    masks = table[["trains", "sends"]].astype("boolean")  # which stays so beside runs without a policy
    sent = table[["tx_power_dbm", "band_share", "bits"]].astype(float).where(table["sends"])
    return masks.join(sent).join(table["cpu_hz"].astype(float).where(table["trains"]))


def _policy_totals(totals: ChoiceTotals) -> dict[str, float]:
    """Return the columns of a device about its policy; power, band and bits are means over its frames."""
    means = {name: nan if mean is None else mean for name, mean in totals.means().items()}
    counts = {"rounds_trained": totals.trains, "rounds_sent": totals.sends}
    return counts | {f"{name}_mean": means[name] for name in ("tx_power_dbm", "band_share", "bits")}


def _policy_column(name: str, run: History) -> str:
    """Return the column of a decision; a metric of the same name keeps its own, as without a policy."""
    return f"policy_{name}" if name in run.metrics else name


def devices(run: History) -> pd.DataFrame:
    """Return one row per device: totals of the run, and the last value of each metric.

    `end` is `lost`, `left` (its budgets were spent), `absent`, or how the run ended, which has no `reason`.
    Only a run with attackers has the column `attack_kind`, which is empty for honest devices.
    Only a run with links between hosts has the columns of `RealDevice`, and only one with a policy those of
    its decisions.
    """
    ends = run.statuses(run.num_devices, "has not joined")
    rows, attackers = [], run.started.attackers
    of_clients = {one.device: one.metrics for one in run.clients.values()}
    for device, (totals, joules) in enumerate(zip(run.devices, by_device(run.devices), strict=True)):
        end, reason = ends[device]
        metrics = of_clients.get(device, run.last_evaluation(device).metrics)
        x_m, y_m = run.started.positions_m[device]
        rows.append(
            {
                "device": device,
                "num_samples": nan
                if run.started.has_script and max(run.started.num_samples) == 1
                else run.started.num_samples[device],
                "x_m": x_m,
                "y_m": y_m,
                **({"attack_kind": attackers.get(device, "")} if attackers else {}),
                "end": run.ended.how if end == "alive" else end,
                "reason": reason,
                "num_rounds": totals.num_rounds,
                "local_steps": nan if totals.local_steps is None else totals.local_steps,
                "loss": nan if totals.loss is None else totals.loss,
                **{metric_column(name): metrics.get(name, nan) for name in sorted(run.metrics)},
                "air_s": totals.air_s,
                "joules": joules.total,
                "joules_compute": joules.compute,
                "joules_tx": joules.tx,
                "joules_rx": joules.rx,
                "joules_idle": joules.idle,
                "wall_s": totals.wall_s,
                "bytes_sent": totals.bytes_sent,
            }
        )
    table = pd.DataFrame(rows)
    if any(totals.choices for totals in run.devices):
        decided = pd.DataFrame([_policy_totals(totals.choices or ChoiceTotals()) for totals in run.devices])
        table = table.join(decided.rename(columns=lambda name: _policy_column(name, run)))
    if traffic := real_traffic(run):
        table = table.merge(pd.DataFrame([one.model_dump() for one in traffic.devices]), on="device")
    table = _joined(table, [{"tx_bytes": _or_nan(totals.tx_bytes)} for totals in run.devices], "radio_")
    if has_extra_costs(run.devices):
        extra = [
            {"extra_air_s": totals.extra_air_s, "joules_extra": totals.extra_j} for totals in run.devices
        ]
        table = _joined(table, extra, "policy_")
    return _simulated(run, table, ("air_s", *JOULES))


def clients(run: History) -> pd.DataFrame:
    """Return one row per client with its final metrics; empty unless test samples belong to clients.

    `name` is that of the client's group, or else its number. With `data.clients`, `device` is missing.
    """
    scores = _client_scores(run)
    columns = {
        "client": "int64",
        "name": "str",
        "device": "Int64",
        "num_samples": "int64",
        "num_test": "int64",
    }
    rows = [dict(one) | {"name": one.name or str(one.client)} for one in scores]
    table = pd.DataFrame(rows, columns=list(columns)).astype(columns)
    metrics = [{metric_column(name): one.metrics[name] for name in sorted(one.metrics)} for one in scores]
    return _joined(table, metrics, "test_")


def links(run: History) -> pd.DataFrame:
    """Return one row per directed link, from `sender` to `receiver`, with totals of the run.

    `mean_snr_db` and `mean_sinr_db` are planned values at the receiver, without and with interference.
    They are NaN without a simulated radio, and with a given error rate. `sinr_db` is the mean that digital
    frames really had. It is also NaN on a free link, and if some rounds are of release 0.8 or earlier.
    Only a run with links between hosts has the columns of `RealLink`, which are NaN for its other links.
    """
    reported = run.links
    planned = {
        (edge.devices[1 - k], edge.devices[k]): (_or_nan(edge.mean_snr_db[k]), _or_nan(edge.mean_sinr_db[k]))
        for edge in run.started.edges
        for k in (0, 1)
        if not run.started.links_change or edge.devices in reported or edge.devices[::-1] in reported
    }
    rows = [
        {"sender": sender, "receiver": receiver}
        | dict(zip(("mean_snr_db", "mean_sinr_db"), planned.get((sender, receiver), (nan, nan)), strict=True))
        | _traffic(
            reported.get((sender, receiver), LinkTotals()), reported.get((receiver, sender), LinkTotals())
        )
        for sender, receiver in sorted(planned.keys() | reported.keys() | {way[::-1] for way in reported})
    ]
    columns = ["sender", "receiver", "mean_snr_db", "mean_sinr_db", *_traffic(LinkTotals(), LinkTotals())]
    table = pd.DataFrame(rows, columns=columns)
    if traffic := real_traffic(run):
        real = pd.DataFrame([one.model_dump() for one in traffic.links])
        real = real.astype({"throughput_bytes_per_s": float, "round_trip_wall_s": float})
        table = table.merge(real, how="outer", on=["sender", "receiver"])
    sinrs_db = {
        (sender, receiver): _sinr_db(link.sinr_sum, link.num_sinrs)
        for (receiver, sender), link in reported.items()
        if run.devices[receiver].tx_bytes is not None  # or some of its rounds lack them
    }
    ways = zip(table["sender"], table["receiver"], strict=True)
    table["sinr_db"] = [sinrs_db.get(way, nan) for way in ways]
    return _simulated(run, table, ("tx_air_s", "joules"))


def _or_nan(value: float | None) -> float:
    return nan if value is None else value


def _traffic(sent: LinkTotals, received: LinkTotals) -> dict[str, float]:
    """Return totals of a directed link, from what its sender and its receiver reported."""
    return {
        "packets_sent": sent.packets_sent,
        "packets_resent": sent.packets_resent,
        "packets_corrupted": received.packets_corrupted,
        "packets_lost": received.packets_lost,
        "bit_errors": received.bit_errors,
        "frames_missing": received.missing.total() - received.missing[""],
        "tx_air_s": sent.tx_air_s,
        "joules": fsum((sent.tx_j, received.rx_j)),
    }


def _simulated(run: History, frame: pd.DataFrame, columns: Iterable[str]) -> pd.DataFrame:
    """Replace simulated costs by NaN if the run had no simulated time."""
    return frame.assign(**dict.fromkeys(columns, nan)) if run.started.clock == "wall" else frame


def _client_scores(run: History) -> list[ClientScore]:
    """Return the scores that servers have reported, or else those of devices with their own test samples."""
    if run.clients:
        return [one for _, one in sorted(run.clients.items())]
    started, values = run.started, {name: run.last_values(name) for name in run.metrics}
    return [
        ClientScore(
            client=device,
            name=name,
            device=device,
            num_samples=started.num_samples[device],
            num_test=started.num_test[device],
            metrics={metric: own[device] for metric, own in values.items() if device in own},
        )
        for device, name in enumerate(started.client_names)
        if started.num_samples[device] or started.num_test[device]
    ]
