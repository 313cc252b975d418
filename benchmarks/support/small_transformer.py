"""A byte-level transformer with few operations, so that a study of fifty runs takes minutes."""

import torch
from torch import nn
from torch.nn.functional import embedding, layer_norm, scaled_dot_product_attention

WIDTH, HEADS, LAYERS, CONTEXT = 48, 2, 2, 16


class Transformer(nn.Module):
    """Pre-norm blocks without biases, and an embedding that is tied to the output; 68,352 parameters."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens = nn.Parameter(0.1 * torch.randn(256, WIDTH))
        self.positions = nn.Parameter(0.1 * torch.randn(CONTEXT, WIDTH))
        self.blocks = nn.Parameter(0.05 * torch.randn(LAYERS * 12 * WIDTH, WIDTH))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the logits, shape (n, t, 256), of bytes of shape (n, t)."""
        n, t = x.shape
        h = (embedding(x, self.tokens) + self.positions[:t]).view(-1, WIDTH)
        weights = torch.split(self.blocks, [3 * WIDTH, WIDTH, 4 * WIDTH, 4 * WIDTH] * LAYERS)
        for layer in range(LAYERS):
            inner, outer, up, down = weights[4 * layer : 4 * layer + 4]
            q, k, v = (layer_norm(h, [WIDTH]) @ inner.T).view(n, t, 3, HEADS, -1).permute(2, 0, 3, 1, 4)
            attended = scaled_dot_product_attention(q, k, v, is_causal=True)
            h = h.addmm(attended.transpose(1, 2).reshape(-1, WIDTH), outer)
            h = h.addmm((layer_norm(h, [WIDTH]) @ up.T).relu(), down)
        return (layer_norm(h, [WIDTH]) @ self.tokens.T).view(n, t, -1)
