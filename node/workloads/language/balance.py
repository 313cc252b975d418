"""The sequence-wise balance loss of experts (DeepSeek-V3, arXiv 2412.19437, equations 17 to 20)."""

import torch
from torch import nn

from node.workloads.language.deepseek import DeepSeek, Experts


def with_balance_loss(model: nn.Module, loss: torch.Tensor) -> torch.Tensor:
    """Add that of each layer in the last pass, if the model is set to have one."""
    if isinstance(model, DeepSeek) and model.size.balance_loss:
        for layer in model.modules():
            if isinstance(layer, Experts) and layer.affinity is not None:
                loss = loss + model.size.balance_loss * imbalance(layer.affinity, model.size.active)
                layer.affinity = None
    return loss


def imbalance(affinity: torch.Tensor, num_active: int) -> torch.Tensor:
    """Return the mean over sequences of sum_i f_i P_i, 1 if balanced; affinity: shape (n, t, num_experts)."""
    is_best = torch.zeros_like(affinity).scatter_(2, affinity.topk(num_active).indices, 1.0)
    f = is_best.mean(1) * affinity.shape[2] / num_active
    p = (affinity / affinity.sum(2, keepdim=True)).mean(1)
    return (f * p).sum(1).mean()
