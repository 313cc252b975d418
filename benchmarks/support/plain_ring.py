"""An experiment of `benchmarks.commands` as a plain PyTorch script: a loop over a ring, without a radio.

It prints JSON with the mean accuracy, the median time of a round, and the CPU time of building the network,
which imports Hearsay. It computes on a GPU if `resources.gpus` is `all`, with torch's default precision.
"""

import json
import sys
import tomllib
from pathlib import Path
from statistics import median
from time import perf_counter, process_time
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.nn.utils import parameters_to_vector, vector_to_parameters

from benchmarks.support.cross_device_models import NUM_CLASSES, fedavg_cnn
from benchmarks.support.plain_study import Data, evaluate, fashion_mnist

EVALUATION_BATCH = 64


def cifar10(file: Path, num_devices: int, num_test: int) -> Data:
    """Return the standardised images of an unpacked batch; the first ones also serve as the test set."""
    records = torch.from_numpy(np.fromfile(file, np.uint8)).view(-1, 1 + 3 * 32 * 32)
    x = records[:, 1:].reshape(-1, 3, 32, 32).float().sub_(120).div_(64)
    y = records[:, 0].long()
    shares = (num_test + torch.randperm(len(y) - num_test)).chunk(num_devices)
    return Data(x, y, x[:num_test], y[:num_test], list(shares))


def network(settings: dict[str, Any], sample_shape: tuple[int, ...]) -> nn.Module:
    """Return the network of an experiment, with torch's own pooling."""
    if ":" in settings["kind"]:
        return fedavg_cnn()
    from node.workloads.models.build import build
    from protocol.experiment.sections.learning import Model

    layers = build(Model(**settings), sample_shape, NUM_CLASSES, seed=1).module.children()
    return nn.Sequential(*(nn.MaxPool2d(2) if isinstance(one, nn.MaxPool2d) else one for one in layers))


def main(experiment: Path, images: Path) -> None:
    """Train, mix and evaluate after the last round."""
    settings = tomllib.loads(experiment.read_text(encoding="utf-8"))
    training, num_devices = settings["training"], settings["devices"]
    num_test = settings["data"]["max_test_samples"]
    torch.set_num_threads(1)
    torch.manual_seed(1)
    if settings["data"]["kind"] == "cifar10":
        data = cifar10(images, num_devices, num_test)
    else:
        data = fashion_mnist(images, num_devices, num_test, is_iid=True)
    began_s = process_time()
    net = network(settings["model"], tuple(data.x.shape[1:]))
    uncharged_s = process_time() - began_s
    is_on_gpu = settings.get("resources", {}).get("gpus") == "all"
    if is_on_gpu:
        net.cuda()
        shares = [share.cuda() for share in data.shares]
        data = Data(data.x.cuda(), data.y.cuda(), data.test_x.cuda(), data.test_y.cuda(), shares)

    models = parameters_to_vector(net.parameters()).detach().repeat(num_devices, 1)
    kind = torch.optim.AdamW if training.get("optimiser") == "adamw" else torch.optim.SGD
    optimisers = [kind(net.parameters(), training["learning_rate"]) for _ in models]
    batches_shape = (training["local_steps"], training["batch_size"])
    rounds_wall_s = []
    for _ in range(settings["rounds"]):
        began_wall_s = perf_counter()
        for model, share, optimiser in zip(models, data.shares, optimisers, strict=True):
            vector_to_parameters(model, net.parameters())  # as views, so the steps change `models`
            for rows in share[torch.randint(len(share), batches_shape, device=share.device)]:
                optimiser.zero_grad()
                cross_entropy(net(data.x[rows]), data.y[rows]).backward()  # type: ignore[no-untyped-call]
                optimiser.step()
        models = (models + models.roll(1, 0) + models.roll(-1, 0)) / 3
        if is_on_gpu:
            torch.cuda.synchronize()
        rounds_wall_s.append(perf_counter() - began_wall_s)
    accuracies = [evaluate(net, model, data, EVALUATION_BATCH)[0] for model in models]
    times = {"round_wall_s_p50": median(rounds_wall_s), "uncharged_s": uncharged_s}
    print(json.dumps({"score_mean": float(np.mean(accuracies)), **times}))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
