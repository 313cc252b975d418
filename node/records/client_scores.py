"""The final scores of a model that all clients have in common, on test rows that have owners."""
# See docs/decisions/results.md#test-scores

from collections.abc import Iterator, Mapping, Sequence

from node.learning.source import Owners
from node.learning.training import Trainer
from node.learning.update_weights import averages_exactly
from protocol.experiment.checks.attacks import attackers
from protocol.experiment.evaluation import honest_devices
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, clusters_of
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_device import ClientScore, Scored

MAX_CLIENTS_BYTES = 2**15
"""The scores of the clients in one message; the coordinator refuses more than 64 KiB."""


def common_scores(experiment: Experiment, device: int, trainer: Trainer, owners: Owners) -> Iterator[Scored]:
    """Yield what a device reports beyond its own scores.

    A server reports the score of each of its clients. If devices end with an exact average instead, one of
    them reports the metrics of all rows together, which do not follow from those of the clients.
    """
    if experiment.scores_clients_centrally:
        parts, attacking = _parts_of(experiment, device, owners), attackers(experiment)
        tested = {
            part: owners.rows[part] for part in parts if len(owners.rows[part]) and part not in attacking
        }
        metrics = dict(zip(tested, trainer.evaluate_each([*tested.values()]), strict=True)) if tested else {}
        scores = [_score(experiment, part, owners, metrics.get(part, {})) for part in parts]
        size = max(1, MAX_CLIENTS_BYTES // max((len(pack(one)) for one in scores), default=1))
        for start in range(0, len(scores), size):
            yield Scored(device=device, clients=tuple(scores[start : start + size]))
        return
    is_exact = experiment.has_final_average or averages_exactly(experiment)
    is_common = is_exact and experiment.aggregation.kind != "none" and not experiment.model.local
    if is_common and device == honest_devices(experiment)[0]:
        yield Scored(device=device, pooled=trainer.evaluate())


def _parts_of(experiment: Experiment, device: int, owners: Owners) -> Sequence[int]:
    """Return the parts of the data whose clients get the model of a device."""
    first = experiment.aggregation.num_base_stations
    if experiment.data.clients:
        return range(first, len(owners.names)) if device == SERVER else ()
    cluster = clusters_of(experiment)[device] if device < experiment.aggregation.num_servers else ()
    return [part for part in cluster if part >= first]


def _score(experiment: Experiment, part: int, owners: Owners, metrics: Mapping[str, float]) -> ClientScore:
    has_stand_ins = bool(experiment.data.clients)
    return ClientScore(
        client=part - experiment.aggregation.num_base_stations * has_stand_ins,
        name=owners.names[part],
        device=None if has_stand_ins else part,
        num_samples=owners.num_train[part],
        num_test=len(owners.rows[part]),
        metrics=dict(metrics),
    )
