"""Whether the graph gives a robust rule enough honest neighbours."""

from collections.abc import Iterator

from coordinator.network.graphs import DeviceGraph, first_draw, is_random
from protocol.errors import BadInput
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import clusters_of, nums_chosen
from protocol.experiment.sections.aggregation import ROBUST_RULES, neighbours_needed
from protocol.redraws import are_rare
from protocol.wording import name_devices

DENSER = "use a denser graph, such as graph.kind = expander or complete, or more devices"


def check_tolerance(experiment: Experiment, graph: DeviceGraph) -> None:
    """Raise BadInput if no honest device has enough neighbours to ever move by the rule.

    A fixed graph that is so sparse only with this seed gets a warning instead. It is not repaired, since the
    rule would then run on a denser graph than the rules that it is compared with.
    """
    if _is_on_server(experiment) and (min(nums_chosen(experiment)) < (needed := _updates_needed(experiment))):
        raise BadInput(
            f"{_setting(experiment)}: needs {needed} updates in a round, and the server samples "
            f"{min(nums_chosen(experiment))} devices; raise aggregation.participation or devices"
        )
    most = _most_neighbours(experiment, graph)
    if 0 < most < _needed(experiment) and not _is_unlucky(experiment):
        raise BadInput(
            f"{_setting(experiment)}: needs {_needed(experiment)} neighbours, and no honest device has more "
            f"than {most}; {DENSER}"
        )


def _most_neighbours(experiment: Experiment, graph: DeviceGraph) -> int:
    return max(map(len, _honest_devices(experiment, graph).values()), default=0)


def _is_unlucky(experiment: Experiment) -> bool:
    """Return whether other seeds often draw a graph in which some honest device has enough neighbours."""

    def has_enough(seed: int) -> bool:
        return _most_neighbours(experiment, first_draw(experiment, seed)) >= _needed(experiment)

    return not experiment.links_change and is_random(experiment.graph) and not are_rare(has_enough)


def tolerance_warnings(experiment: Experiment, graph: DeviceGraph) -> Iterator[str]:
    """Yield a line for each way in which the rule fails some honest devices."""
    honest, needed = _honest_devices(experiment, graph), _needed(experiment)
    setting, tolerated = _setting(experiment), experiment.aggregation.tolerated
    if _is_on_server(experiment):
        if (number := _most_attackers(experiment)) > tolerated:
            yield f"{setting}: does not protect against {number} attackers; raise aggregation.tolerated"
        if tolerated and min(nums_chosen(experiment)) == _updates_needed(experiment):
            yield f"{setting}: has no update to spare, so one lost packet stops its step; sample more"
    if alone := [device for device, neighbours in honest.items() if len(neighbours) < needed]:
        named = name_devices(alone)
        yield f"{setting}: needs {needed} neighbours, so there is no mixing on {named}; {DENSER}"
    if tolerated and (
        tight := [device for device, neighbours in honest.items() if len(neighbours) == needed]
    ):
        yield (
            f"{setting}: has no spare neighbour on {name_devices(tight)}, so one lost packet stops its "
            f"mixing, and the models may not reach consensus; {DENSER}"
        )
    attacking = attackers(experiment).keys()
    exposed = {device: len(neighbours & attacking) for device, neighbours in honest.items()}
    if outvoted := [device for device, number in exposed.items() if number > tolerated]:
        yield (
            f"{setting}: does not protect {name_devices(outvoted)}, with up to {max(exposed.values())} "
            "attackers as neighbours; raise aggregation.tolerated"
        )


def _honest_devices(experiment: Experiment, graph: DeviceGraph) -> dict[int, set[int]]:
    """Return the neighbours of each device that mixes by a robust rule."""
    aggregation = experiment.aggregation
    if aggregation.rule not in ROBUST_RULES or aggregation.kind == "server" or not graph.number_of_edges():
        return {}
    attacking = attackers(experiment)
    return {device: set(graph[device]) for device in sorted(graph) if device not in attacking}


def _needed(experiment: Experiment) -> int:
    return neighbours_needed(experiment.aggregation.rule, experiment.aggregation.tolerated)


def _is_on_server(experiment: Experiment) -> bool:
    return experiment.aggregation.kind == "server" and experiment.aggregation.rule in ROBUST_RULES


def _most_attackers(experiment: Experiment) -> int:
    """Return the most malicious updates that one server can get in a round."""
    sizes = zip(clusters_of(experiment), nums_chosen(experiment), strict=True)
    return max(min(len(attackers(experiment).keys() & cluster), number) for cluster, number in sizes)


def _updates_needed(experiment: Experiment) -> int:
    """Return the fewest updates with which a server moves; unlike a device, it has no vote of its own."""
    rule, tolerated = experiment.aggregation.rule, experiment.aggregation.tolerated
    return 2 * tolerated + 1 if rule in ("median", "trimmed_mean") else _needed(experiment) + (rule == "krum")


def _setting(experiment: Experiment) -> str:
    aggregation = experiment.aggregation
    return f"aggregation.rule = {aggregation.rule} with tolerated = {aggregation.tolerated}"
