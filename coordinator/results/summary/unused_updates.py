"""Warnings of plans and runs in which the training of some devices never reaches the others."""

from collections.abc import Iterator, Sequence
from math import isfinite

from coordinator.results.history.history import History
from coordinator.results.log.totals import DeviceTotals, LinkTotals
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, num_chosen
from protocol.wording import name_devices


def num_used_updates(devices: Sequence[DeviceTotals], experiment: Experiment) -> dict[int, int]:
    """Return how many updates of each client a single server has used."""
    uplinks = sorted(devices[SERVER].links.items())
    used = {client: link.rounds_received for client, link in uplinks}
    if experiment.aggregation.staleness_rounds:
        for client, link in uplinks:
            # A client gets a model for each update that has left the queue.
            is_queued = devices[client].links.get(SERVER, LinkTotals()).rounds_received < link.rounds_received
            used[client] = max(link.rounds_received - link.missing["air"] - is_queued, 0)
    return used


def unused_updates_of_run(run: History, experiment: Experiment) -> Iterator[str]:
    """Warn of devices whose training has never reached the others, although the host delivered it."""
    aggregation = experiment.aggregation
    if aggregation.kind == "server" and run.num_rounds:
        used, uplinks = num_used_updates(run.devices, experiment), run.devices[SERVER].links
        late = [client for client in used if uplinks[client].missing["air"] and not used[client]]
        if not aggregation.server_skips_stragglers:
            late = []
        # The reach check misses them, since they answer in time in rounds in which they are not sampled.
        if experiment.has_server_deadline and aggregation.participation < 1:
            late = [
                c for c in used if uplinks[c].missing["wall"] and not used[c] and run.devices[c].local_steps
            ]
        # Clients that sent nothing were lost, which has a message of its own.
        uses_clients = any(used.values()) or not any(link.rounds_received for link in uplinks.values())
        is_under_way = not (run.has_ended or run.finished or run.left)
        num_rounds = experiment.rounds if is_under_way else run.num_rounds
        yield from unused_update_warnings(experiment, num_rounds, late, uses_clients=uses_clients)
    elif isfinite(deadline_s := aggregation.round_deadline_air_s):
        links = run.links.values()
        if any(link.missing["air"] for link in links) and not any(link.rounds_received for link in links):
            yield (
                f"aggregation.round_deadline_air_s = {deadline_s:g}: every frame was late, so nothing was "
                "federated; raise it"
            )


def unused_update_warnings(
    experiment: Experiment, num_rounds: int, always_late: Sequence[int], *, uses_clients: bool
) -> Iterator[str]:
    """Warn of training that a server never passes on; uses_clients: whether it uses any client's update."""
    aggregation = experiment.aggregation
    if aggregation.num_servers > 1 and aggregation.cluster_rounds > num_rounds:
        yield (
            f"aggregation.cluster_rounds = {aggregation.cluster_rounds}: the clusters never average in "
            f"{num_rounds} rounds, so nothing is federated between them; lower it, or raise rounds"
        )
    if aggregation.staleness_rounds and experiment.devices > 1 and not uses_clients:
        yield (
            f"aggregation.participation = {aggregation.participation:g}: only device {SERVER}, the server, "
            f"fills the buffer of {num_chosen(experiment)} in time, so nothing is federated; raise it"
        )
    else:
        yield from _late_clients(experiment, always_late)


def _late_clients(experiment: Experiment, always_late: Sequence[int]) -> Iterator[str]:
    """Warn of clients whose updates all miss a server's deadline, or its bound on their staleness."""
    if not always_late:
        return
    aggregation, num_clients = experiment.aggregation, experiment.devices - 1
    key = "staleness_rounds" if aggregation.staleness_rounds else "round_deadline_air_s"
    effect = "nothing is federated" if len(always_late) == num_clients else "the model ignores their data"
    setting = f"aggregation.{key} = {getattr(aggregation, key):g}"
    if experiment.has_server_deadline:
        setting = f"runtime.round_deadline_wall_s = {experiment.runtime.round_deadline_wall_s:g}"
    yield (
        f"{setting}: {len(always_late)} of {num_clients} clients are "
        f"always late ({name_devices(always_late)}), so {effect}; raise it"
    )
