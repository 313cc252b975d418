"""Finds groups of sites that ran separately, as when some start only after the others have finished.

A site reports no link to a neighbour that it has never seen. Each group thus looks like a faultless run, and
the checks of failed links in summary/separation.py find nothing.
"""

from collections.abc import Mapping, Sequence

import networkx as nx

from coordinator.results.sites.reader import Process
from protocol.experiment.experiment import Experiment
from protocol.wording import first_few

MIN_SAMPLED_ROUNDS = 5
"""Rounds after which links that change are judged; four devices keep their random pairs in 1 of 81 runs."""


def separate_groups_warnings(sites: Mapping[int, Sequence[Process]], experiment: Experiment) -> list[str]:
    """Return a warning if groups of sites are neighbours in the graph, but no log has a link between them."""
    processes = [process for own in sites.values() for process in own if process.rounds]
    if not processes or experiment.aggregation.kind == "none":
        return []
    logged = {process.header.device for process in processes}
    planned = [edge.devices for edge in processes[0].header.started.edges]
    contacts = nx.empty_graph(experiment.devices)
    for process in processes:
        contacts.add_edges_from((process.header.device, other) for other in process.contacts)
    contacts.add_edges_from(pair for pair in planned if logged.isdisjoint(pair))  # no log can tell of these
    groups = [group for group in nx.connected_components(contacts) if group & logged]
    group_of = {device: number for number, group in enumerate(groups) for device in group}
    are_neighbours = any(group_of[a] != group_of[b] for a, b in planned if logged.issuperset((a, b)))
    if not are_neighbours or not _may_have_run_separately(groups, processes, experiment):
        return []
    names = first_few(f"[{first_few(sorted(group))}]" for group in groups)
    return [
        f"the logs show {len(groups)} groups of devices that never met ({names}), so each group has trained "
        "its own model; repeat the run with all sites online together, and with runtime.start_devices above "
        "half of the devices"
    ]


def _may_have_run_separately(
    groups: Sequence[set[int]], processes: Sequence[Process], experiment: Experiment
) -> bool:
    """Say whether two groups could have started on their own, and sampling does not explain the split."""
    second_size = sorted(map(len, groups))[-2]
    is_sampled = experiment.links_change or experiment.has_decisions
    if is_sampled and (second_size < 2 or max(one.rounds.stop for one in processes) < MIN_SAMPLED_ROUNDS):
        return False
    if experiment.has_late_devices:
        return not is_sampled or second_size >= experiment.start_devices
    return not is_sampled and second_size > 1  # the groups may have revoked each other
