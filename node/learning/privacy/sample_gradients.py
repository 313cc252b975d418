"""The gradient of each sample of a batch, and the sum of the clipped gradients.

If a linear layer gets one vector per sample, the gradient of its weight is the outer product of the gradient
of its output and its input. Norms and sums need only these factors (Goodfellow, "Efficient per-example
gradient computations", 2015).
"""

import torch
from torch import Tensor, nn
from torch.linalg import vector_norm

from node.learning.privacy.library import opacus
from node.learning.supervised import Classification, label_weights
from node.learning.task import Samples, Task
from protocol.errors import BadInput


class SampleGradients:
    """Opacus's hooks in a module, which find the gradient of each sample in one backward pass."""

    def __init__(self, module: nn.Module, clip_norm: float) -> None:
        self._module, self._clip_norm = module, clip_norm
        self.parameters = [p for p in module.parameters() if p.requires_grad]
        hooks = opacus("grad_sample").GradSampleModule(module)
        self._multiply_out = hooks.GRAD_SAMPLERS[nn.Linear]
        hooks.GRAD_SAMPLERS = hooks.GRAD_SAMPLERS | {nn.Linear: self._factorise}
        self._inputs: dict[Tensor, Tensor] = {}
        """The second factor of each weight for which Opacus holds only the first."""

    def compute(self, task: Task, batch: Samples) -> tuple[Tensor, list[Tensor]]:
        """Return the mean loss, and for each parameter the gradients, shape (num_samples, *its shape)."""
        loss, factors = self._backward(task, batch)
        return loss, [each if x is None else each[:, :, None] * x[:, None] for each, x in factors]

    def clipped_sums(self, task: Task, batch: Samples) -> tuple[Tensor, list[Tensor]]:
        """Return the mean loss, and for each parameter the sum of the samples' clipped gradients."""
        loss, factors = self._backward(task, batch)
        norms = []
        for k, (each, x) in enumerate(factors):
            if len(each) != len(batch.y):  # each row would be clipped by itself
                raise BadInput(
                    f"model.kind: a layer gets {len(each)} rows for {len(batch.y)} samples, so its steps "
                    f"cannot be private; give each layer one row per sample, or leave out [privacy]"
                )
            # Clipping does not bound NaN and infinity: one sample could destroy the sum, and show in it.
            each = each.reshape(len(each), -1).nan_to_num_(0.0, 0.0, 0.0)
            if x is not None:  # in float32, a tiny factor could underflow and hide a huge one
                each, x = each.double(), x.nan_to_num(0.0, 0.0, 0.0).double()
            norm = vector_norm(each, dim=1)
            norms.append(norm if x is None else (norm * vector_norm(x, dim=1)).float())
            factors[k] = each, x
        scales = self._scales(vector_norm(torch.stack(norms), dim=0), task, batch.y)
        sums = (scales.to(each) @ each if x is None else (each.T * scales) @ x for each, x in factors)
        return loss, [one.view_as(p).to(p.dtype) for one, p in zip(sums, self.parameters, strict=True)]

    def _scales(self, norms: Tensor, task: Task, y: Tensor) -> Tensor:
        """Return the numbers that clip gradients with these norms."""
        limits = self._clip_norm / (norms + 1e-6)
        if isinstance(task, Classification) and (weights := task.class_weights) is not None:
            # A weighted gradient w g becomes clip(g) w / largest; clipping w g would undo the weights.
            by_class = (label_weights(y, weights) * limits).clamp(max=1) / weights.max()
            return limits.minimum(by_class).nan_to_num(0.0).clamp(min=0)
        return limits.nan_to_num(0.0).clamp(max=1)

    def _backward(self, task: Task, batch: Samples) -> tuple[Tensor, list[tuple[Tensor, Tensor | None]]]:
        """Return the mean loss, and for each parameter the two factors, or the gradients and None."""
        self._inputs.clear()
        for p in self.parameters:
            p.grad = vars(p)["grad_sample"] = None
        loss = task.loss(self._module, batch)
        loss.backward()  # type: ignore[no-untyped-call]
        factors = []
        for p in self.parameters:
            each, vars(p)["grad_sample"] = vars(p)["grad_sample"], None
            if each is None:  # the loss does not depend on it
                each = p.new_zeros(len(batch.y), *p.shape)
            each = torch.cat(each) if isinstance(each, list) else each  # of several backward passes
            factors.append((each.to(p.device), self._inputs.pop(p, None)))
        return loss.detach(), factors

    def _factorise(self, layer: nn.Linear, inputs: list[Tensor], gradients: Tensor) -> dict[Tensor, Tensor]:
        """Take the place of Opacus's rule for linear layers; gradients: of the layer's outputs."""
        # The gradients of a sequence, or of a weight with several uses, are sums of outer products.
        of_opacus = vars(layer.weight)
        is_used_once = of_opacus.get("_forward_counter") == 1 and "_current_grad_sample" not in of_opacus
        if gradients.ndim != 2 or not is_used_once:
            return dict(self._multiply_out(layer, inputs, gradients))
        self._inputs[layer.weight] = inputs[0].to(gradients.dtype)
        return {p: gradients for p in (layer.weight, layer.bias) if p is not None}
