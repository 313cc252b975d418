"""Flower's side of `benchmarks.secure_sum`: its SecAgg+ workflow and client mod, in one process.

Its arguments are the numbers of sites, parameters and repeats. It prints the median CPU time and the error.
"""

# Flower is installed only in its own environment.
# mypy: disable-error-code="import-not-found"

import json
import logging
import sys
from collections.abc import Iterable
from copy import deepcopy
from statistics import median
from time import process_time
from types import SimpleNamespace
from typing import Any

import numpy as np
from numpy.typing import NDArray

NUM_SAMPLES = 500
"""The weight of each site; Flower's default limit on it is 1,000."""
FIRST_NODE = 10


def vectors(num_sites: int, num_parameters: int) -> NDArray[np.float32]:
    """Return the parameters of each site."""
    return np.random.default_rng(0).normal(0, 0.05, (num_sites, num_parameters)).astype(np.float32)


def secure_mean(models: NDArray[np.float32]) -> NDArray[np.floating]:
    """Return the mean of the rows by one round of SecAgg+, which two thirds of the sites could finish."""
    from flwr import common, server
    from flwr.app import ConfigRecord, Context, Message, RecordDict
    from flwr.client.mod import secaggplus_mod
    from flwr.compat.common import recorddict_compat as records
    from flwr.server.workflow import SecAggPlusWorkflow, constant

    def context_of(node: int) -> Any:  # noqa: ANN401
        return Context(1, node, {}, RecordDict(), {})

    contexts = {FIRST_NODE + site: context_of(FIRST_NODE + site) for site in range(len(models))}
    means = []

    def fit(message: Any, context: Any) -> Any:  # noqa: ANN401
        parameters = common.ndarrays_to_parameters([models[context.node_id - FIRST_NODE]])
        result = common.FitRes(common.Status(common.Code.OK, ""), parameters, NUM_SAMPLES, {})
        return Message(records.fitres_to_recorddict(result, keep_input=False), reply_to=message)

    def send_and_receive(messages: Iterable[Any], **_: object) -> list[Any]:
        return [secaggplus_mod(deepcopy(one), contexts[one.metadata.dst_node_id], fit) for one in messages]

    def configure_fit(_round: int, parameters: object, _manager: object) -> list[tuple[object, object]]:
        return [(SimpleNamespace(node_id=node), common.FitIns(parameters, {})) for node in contexts]

    def aggregate_fit(_round: int, results: list[Any], _failures: object) -> tuple[None, dict[str, float]]:
        means.append(common.parameters_to_ndarrays(results[0][1].parameters)[0])
        return None, {}

    strategy = SimpleNamespace(configure_fit=configure_fit, aggregate_fit=aggregate_fit)
    context = server.LegacyContext(context_of(0), strategy=strategy)
    context.state[constant.MAIN_CONFIGS_RECORD] = ConfigRecord({constant.Key.CURRENT_ROUND: 1})
    # One value stands for the global model, so that Flower is not charged for sending that.
    first = common.ndarrays_to_parameters([models[0, :1]])
    context.state[constant.MAIN_PARAMS_RECORD] = records.parameters_to_arrayrecord(first, keep_input=True)
    workflow = SecAggPlusWorkflow(num_shares=1.0, reconstruction_threshold=max(2, 2 * len(models) // 3))
    workflow(SimpleNamespace(send_and_receive=send_and_receive), context)
    mean: NDArray[np.floating] = means[0]
    return mean


def main() -> None:
    """Measure after a small round, which imports Flower's modules."""
    from flwr.supercore.task_identity import TaskIdentity

    TaskIdentity.run_id = 1
    TaskIdentity.node_id = 1
    TaskIdentity.task_id = 1
    logging.getLogger("flwr").setLevel(logging.ERROR)
    num_sites, num_parameters, repeats = map(int, sys.argv[1:])
    secure_mean(vectors(num_sites, 10))
    models = vectors(num_sites, num_parameters)
    times_s = []
    for _ in range(repeats):
        began_s = process_time()
        mean = secure_mean(models)
        times_s.append(process_time() - began_s)
    print(json.dumps([median(times_s), float(np.abs(mean - models.mean(axis=0, dtype=np.float64)).max())]))


if __name__ == "__main__":
    main()
