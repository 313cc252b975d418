"""The FedAvg of an experiment file of `benchmarks.cross_device` in pfl.

It prints JSON with the final accuracy and the median time of a round. It computes on a GPU if
`resources.gpus` is `all`.
It runs in the peers' environment, in the folder that has the models, and imports nothing of Hearsay.
"""

import argparse
import asyncio
import gzip
import json
import runpy
import tomllib
from pathlib import Path
from time import perf_counter

import numpy as np
import torch
from pfl.aggregate.simulate import SimulatedBackend
from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
from pfl.callback.base import TrainingProcessCallback
from pfl.data.dataset import Dataset
from pfl.data.federated_dataset import FederatedDataset
from pfl.data.sampling import get_user_sampler
from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
from pfl.metrics import Metrics, Weighted
from pfl.model.pytorch import PyTorchModel
from torch import nn

PIXEL_MEAN = 0.286
PIXEL_STD = 0.353
TEST_BATCH = 250


class Classifier(nn.Module):
    """A network with the two methods that pfl calls."""

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.network = network

    def loss(self, x: torch.Tensor, y: torch.Tensor, eval: bool = False) -> torch.Tensor:  # noqa: A002
        """Return the cross-entropy of a batch."""
        self.train(not eval)
        return nn.functional.cross_entropy(self.network(x), y)

    def metrics(self, _x: torch.Tensor, y: torch.Tensor, **_options: bool) -> dict[str, Weighted]:
        """Count the samples. Hearsay scores no client, so pfl is not charged for that either."""
        return {"samples": Weighted(len(y), 1)}


class Evaluation(TrainingProcessCallback):  # type: ignore[misc]
    """Scores the global model on the test rows, after the same rounds as Hearsay."""

    def __init__(self, network: nn.Module, x: torch.Tensor, y: torch.Tensor, rounds: set[int]) -> None:
        self._network = network
        self._batches = list(zip(torch.split(x, TEST_BATCH), torch.split(y, TEST_BATCH), strict=True))
        self._rounds = rounds
        self.accuracy = 0.0
        self.ends_wall_s: list[float] = []

    @torch.no_grad()
    def after_central_iteration(self, *_results: object, central_iteration: int) -> tuple[bool, Metrics]:
        """Update the accuracy if that is due, and let the training go on."""
        if central_iteration + 1 in self._rounds:
            self._network.eval()
            hits = torch.cat([self._network(x).argmax(1) == y for x, y in self._batches])
            self.accuracy = hits.float().mean().item()
        if torch.cuda.is_initialized():  # type: ignore[no-untyped-call]
            torch.cuda.synchronize()
        self.ends_wall_s.append(perf_counter())
        return False, Metrics()


def read_images(folder: Path, part: str, rows: np.ndarray) -> tuple[torch.Tensor, torch.Tensor]:
    """Return some standardised images of `train` or `t10k`, and their labels."""
    pixels = gzip.decompress((folder / f"{part}-images-idx3-ubyte.gz").read_bytes())
    labels = gzip.decompress((folder / f"{part}-labels-idx1-ubyte.gz").read_bytes())
    x = np.frombuffer(pixels, np.uint8, offset=16).reshape(-1, 1, 28, 28)[rows]
    y = np.frombuffer(labels, np.uint8, offset=8)[rows]
    return torch.from_numpy(x).float().div_(255).sub_(PIXEL_MEAN).div_(PIXEL_STD), torch.from_numpy(y).long()


def main() -> None:
    """Train, save the model, and print its accuracy."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("experiment", type=Path)
    parser.add_argument("images", type=Path, help="the folder with the files of Fashion-MNIST")
    parser.add_argument("rows", type=Path, help="an npz file with the rows of each client, and the test rows")
    parser.add_argument("out", type=Path, help="the folder for the model")
    args = parser.parse_args()
    settings = tomllib.loads(args.experiment.read_text(encoding="utf-8"))
    training = settings["training"]
    num_rounds = settings["rounds"]
    torch.manual_seed(settings["seed"])
    np.random.seed(settings["seed"])  # noqa: NPY002  # pfl samples clients with it

    rows = np.load(args.rows)
    num_clients, size = rows["clients"].shape
    processor = "cuda" if settings.get("resources", {}).get("gpus") == "all" else "cpu"
    x, y = (one.to(processor) for one in read_images(args.images, "train", rows["clients"].ravel()))
    test_x, test_y = (one.to(processor) for one in read_images(args.images, "t10k", rows["test"]))

    def client(number: int) -> Dataset:
        own = slice(number * size, (number + 1) * size)
        return Dataset((x[own], y[own]), user_id=str(number))

    module, _, function = settings["model"]["kind"].partition(":")
    model = Classifier(runpy.run_path(f"{module}.py")[function]()).to(processor)
    evaluated = {*range(0, num_rounds, training["evaluate_every"]), num_rounds}
    evaluation = Evaluation(model.network, test_x, test_y, evaluated)
    clients = FederatedDataset(client, get_user_sampler("random", list(range(num_clients))))
    asyncio.set_event_loop(asyncio.new_event_loop())  # pfl expects one, which Python no longer creates
    FederatedAveraging().run(
        algorithm_params=NNAlgorithmParams(
            central_num_iterations=num_rounds,
            evaluation_frequency=num_rounds,
            train_cohort_size=settings["devices"],
            val_cohort_size=None,
        ),
        backend=SimulatedBackend(training_data=clients, val_data=None),
        model=PyTorchModel(model, torch.optim.SGD, torch.optim.SGD(model.parameters(), lr=1.0)),
        model_train_params=NNTrainHyperParams(
            local_num_epochs=training["local_epochs"],
            local_learning_rate=training["learning_rate"],
            local_batch_size=training["batch_size"],
        ),
        model_eval_params=NNEvalHyperParams(local_batch_size=None),
        callbacks=[evaluation],
    )
    torch.save(model.state_dict(), args.out / "model.pt")
    round_wall_s = float(np.median(np.diff(evaluation.ends_wall_s)))
    print(json.dumps({"score_mean": evaluation.accuracy, "round_wall_s_p50": round_wall_s}))


if __name__ == "__main__":
    main()
