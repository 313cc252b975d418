"""The small DeepSeek-V3 with one of its parts replaced by the plain alternative."""

from dataclasses import replace

import torch
from torch import nn
from torch.nn.functional import scaled_dot_product_attention

from hearsay.language import SIZES, Cache, DeepSeek, Positions, Size, initialise_

TINY = SIZES["tiny"]


class MultiHeadAttention(nn.Module):
    """Causal attention that caches the keys and values of every head."""

    def __init__(self, size: Size, layer: int) -> None:
        super().__init__()
        self._size, self._layer = size, layer
        self.project = nn.Linear(size.width, 3 * size.heads * size.head, bias=False)
        self.out = nn.Linear(size.heads * size.head, size.width, bias=False)

    def forward(self, x: torch.Tensor, positions: Positions, cache: Cache | None = None) -> torch.Tensor:
        """Return shape (n, t, d) for x of this shape; cache: of earlier positions, which is extended."""
        rope, mask = self._size.rope, None
        query, keys, values = self.project(x).chunk(3, -1)
        query, keys = (self._rotated(one, positions) for one in (query, keys))
        if cache is not None:
            both = torch.cat((keys, values), -1)  # the cache takes the numbers of a position in two parts
            both = torch.cat(cache.extend(self._layer, both[..., :-rope], both[..., -rope:]), -1)
            keys, values = both.chunk(2, -1)
            new, total = x.shape[1], both.shape[1]
            mask = torch.ones(new, total, dtype=torch.bool, device=x.device).tril(total - new)
        heads = (self._heads(one) for one in (query, keys, values))
        attended = scaled_dot_product_attention(*heads, attn_mask=mask, is_causal=mask is None)
        return self.out(attended.transpose(1, 2).flatten(2))

    def _heads(self, x: torch.Tensor) -> torch.Tensor:
        return x.unflatten(-1, (self._size.heads, -1)).transpose(1, 2)

    def _rotated(self, x: torch.Tensor, positions: Positions) -> torch.Tensor:
        """Rotate as many numbers of each head as latent attention does."""
        content, place = self._heads(x).split((self._size.head - self._size.rope, self._size.rope), -1)
        return torch.cat((content, positions.rotate(place)), -1).transpose(1, 2).flatten(2)


def multi_head() -> DeepSeek:
    """Return the model with multi-head attention in place of latent attention."""
    size = replace(TINY, latent=2 * TINY.heads * TINY.head - TINY.rope)  # latent + rope is the cache's width
    model = DeepSeek(size)
    for number, layer in enumerate(model.layers):
        layer.attention = MultiHeadAttention(size, number)
    initialise_(model, torch.default_generator)
    return model


def dense() -> DeepSeek:
    """Return the model with a dense layer as wide as the experts that a token uses together."""
    model = DeepSeek(replace(TINY, experts=0, hidden=(TINY.active + 1) * TINY.expert_hidden))
    initialise_(model, torch.default_generator)
    return model
