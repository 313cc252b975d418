"""Flower's FedAvg over plain gRPC on 127.0.0.1; `benchmarks.flower` starts it in Flower's environment.

The server is this process, and each client is a process with one torch thread. In a round every client takes
one SGD step. Nothing is evaluated or logged. Prints the duration of each round, as JSON.

`start_server` and `start_client` are deprecated, but they keep a process and a stream for each client, which
makes them Flower's fastest runtime. `benchmarks.support.flower_superlink` runs their successors.
"""

import argparse
import json
import logging
import multiprocessing
import socket
from collections.abc import Callable
from itertools import pairwise
from time import perf_counter

import numpy as np
import torch
from flwr.client import NumPyClient, start_client  # type: ignore[import-not-found]
from flwr.common import NDArrays, Parameters, Scalar, ndarrays_to_parameters  # type: ignore[import-not-found]
from flwr.server import ServerConfig, start_server  # type: ignore[import-not-found]
from flwr.server.strategy import FedAvg  # type: ignore[import-not-found]

from benchmarks.support.flower_client import BATCH_SIZE, Learner
from benchmarks.support.runs import HIDDEN
from node.bench.baseline import CLASSES, SIZES
from node.workloads.models.build import build

ROUND_WALL_S = 120.0


def first_arrays(params: str) -> list[np.ndarray]:
    """Return the initial weights and biases of a model size."""
    size = SIZES[params]
    module = build(size.model, size.sample_shape, CLASSES, seed=1).module
    return [tensor.numpy() for tensor in module.state_dict().values()]


class Client(NumPyClient):  # type: ignore[misc]
    """A client that keeps its batch between rounds."""

    def __init__(self, params: str, device: int) -> None:
        self._learner = Learner(device, first_arrays(params))

    def fit(self, parameters: NDArrays, config: object) -> tuple[NDArrays, int, dict[str, Scalar]]:
        """Take one SGD step from the server's parameters."""
        self._learner.step(parameters)
        return parameters, BATCH_SIZE, {}


class TimedFedAvg(FedAvg):  # type: ignore[misc]
    """FedAvg over all clients, which reads the clock before the first round and after each."""

    def __init__(self, num_clients: int, first: NDArrays, start_clients: Callable[[], None]) -> None:
        super().__init__(
            fraction_evaluate=0.0,
            min_fit_clients=num_clients,
            min_available_clients=num_clients,
            fit_metrics_aggregation_fn=lambda _: {},
        )
        self.clock_s: list[float] = []
        self._first, self._start_clients = first, start_clients

    def initialize_parameters(self, client_manager: object) -> Parameters:
        """Start the clients, since the server listens from now on; return the first parameters."""
        self._start_clients()
        return ndarrays_to_parameters(self._first)

    def aggregate_fit(self, server_round: int, results: list[object], failures: list[object]) -> object:
        """Average the results; a round without all clients would be shorter, so it ends the program."""
        if failures:
            raise SystemExit(f"round {server_round}: a client failed: {failures[0]!r}")
        return super().aggregate_fit(server_round, results, failures)

    def evaluate(self, server_round: int, parameters: Parameters) -> None:
        """Read the clock instead of evaluating."""
        self.clock_s.append(perf_counter())


def main() -> None:
    """Serve all rounds and print their durations in seconds."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.support.flower_peer", description=__doc__)
    parser.add_argument("--devices", type=int, required=True, help="clients")
    parser.add_argument("--params", choices=tuple(HIDDEN), required=True, help="model size")
    parser.add_argument("--rounds", type=int, required=True, help="rounds, with the warm-up")
    args = parser.parse_args()
    _set_up()
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    # A process cannot be forked once it uses gRPC; the fork server has only imported it.
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["flwr.compat.client.app", "benchmarks.support.flower_peer"])

    def start_clients() -> None:
        for device in range(args.devices):
            context.Process(target=_client, args=(address, args.params, device), daemon=True).start()

    strategy = TimedFedAvg(args.devices, first_arrays(args.params), start_clients)
    config = ServerConfig(num_rounds=args.rounds, round_timeout=ROUND_WALL_S)
    start_server(server_address=address, config=config, strategy=strategy)
    print(json.dumps([end_s - start_s for start_s, end_s in pairwise(strategy.clock_s)]))


def _client(address: str, params: str, device: int) -> None:
    _set_up()
    start_client(server_address=address, client=Client(params, device).to_client(), insecure=True)


def _set_up() -> None:
    torch.set_num_threads(1)
    logging.getLogger("flwr").setLevel(logging.ERROR)


if __name__ == "__main__":
    main()
