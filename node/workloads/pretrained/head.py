"""The head of a pretrained classifier: what it was saved with, and a selection of its outputs."""

from collections.abc import Sequence

import torch
from torch import nn

from node.workloads.pretrained.library import Config, Network, load_config
from protocol.data.head import SavedHead
from protocol.experiment.sections.learning import Model

_CLASSIFIERS = ("ForSequenceClassification", "ForImageClassification")


def saved_head(model: Model) -> SavedHead:
    """Return the head that the configuration of a model describes; raises BadInput."""
    config = load_config(model)
    names, classes = tuple(str(name) for _, name in sorted(config.id2label.items())), config.architectures
    are_named = names != tuple(f"LABEL_{row}" for row in range(len(names)))
    if not (any(one.endswith(_CLASSIFIERS) for one in classes) if classes else are_named):
        return SavedHead()
    return SavedHead(names=names, problem_type=config.problem_type or "")


def name_outputs_(config: Config, names: Sequence[str]) -> None:
    """Set the names, and with them the number, of the outputs in a configuration."""
    config.id2label, config.label2id = dict(enumerate(names)), {name: k for k, name in enumerate(names)}


@torch.no_grad()
def select_outputs_(network: Network, rows: Sequence[int | None], names: Sequence[str]) -> None:
    """Give a classifier the outputs in `rows`, under new names.

    A new output (None) starts as the mean of the kept ones, so it changes no prediction until it is trained.
    """
    size, backbone = network.config.num_labels, set(network.base_model.modules())
    if list(rows) != list(range(size)):
        layers = [one for one in network.modules() if isinstance(one, nn.Linear) and one.out_features == size]
        layer = ([one for one in layers if one not in backbone] or layers)[-1]
        for name, saved in list(layer.named_parameters()):
            mean = saved[[row for row in rows if row is not None]].mean(0)
            selected = torch.stack([mean if row is None else saved[row] for row in rows])
            setattr(layer, name, nn.Parameter(selected, saved.requires_grad))
        layer.out_features = network.num_labels = len(rows)
    name_outputs_(network.config, names)
