"""A small DeepSeek-V3 (arXiv 2412.19437) on bytes: latent attention, routed experts, multi-token prediction.

Shapes: n sequences, t positions, width d. Each of h heads has keys and values of `head` numbers, of which
`rope` carry the position. A cache keeps the latent and the position part of the key, `latent + rope` numbers
per position, instead of 2 h `head`.
"""

from dataclasses import dataclass, replace
from math import sqrt

import torch
from torch import nn
from torch.nn.functional import scaled_dot_product_attention, silu

from node.learning.model.flat_model import SelfInitialising
from protocol.experiment.sections.learning import Model

VOCABULARY = 256
"""Tokens are bytes."""
ROPE_BASE = 100.0
"""Longest wavelength of positions, over 2 pi. The usual 10,000 spends most frequencies on distances that a
context of some 100 bytes does not have."""
UNLIMITED = 2**32
"""Window of positions that is longer than any text."""


@dataclass(frozen=True)
class Size:
    """Dimensions of a model."""

    width: int
    depth: int
    heads: int
    head: int
    """Numbers in a key or value of one head."""
    rope: int
    latent: int
    hidden: int
    """Hidden width of dense feed-forward layers: the first one, or all without experts."""
    experts: int
    """Routed experts in each layer but the first; 0: all layers are dense."""
    active: int
    """Routed experts that a token uses."""
    expert_hidden: int
    balance_step: float = 0.01
    """Step by which the bias of an expert moves after each training step."""
    balance_loss: float = 0.0
    query_latent: int = 0


SIZES = {
    "pocket": Size(48, 2, 2, head=32, rope=16, latent=16, hidden=64, experts=0, active=0, expert_hidden=0),
    "tiny": Size(64, 2, 2, head=32, rope=16, latent=24, hidden=96, experts=8, active=2, expert_hidden=32),
    "small": Size(96, 3, 3, head=32, rope=16, latent=32, hidden=192, experts=16, active=2, expert_hidden=64),
    "50m": Size(
        512, 8, 8, head=64, rope=32, latent=128, hidden=1408, experts=16, active=2, expert_hidden=256
    ),
}


class Cache:
    """What attention keeps of earlier positions, for all layers: shape (n, capacity, latent + rope) each."""

    def __init__(
        self, size: Size, num_sequences: int, capacity: int, like: torch.Tensor, *, window: int = UNLIMITED
    ) -> None:
        """window: number of positions, the last ones, that attention sees."""
        shape = (size.depth, num_sequences, capacity, size.latent + size.rope)
        self._kept, self._window = like.new_zeros(shape), window
        self.length = 0
        """Positions that are filled."""

    def extend(
        self, layer: int, latent: torch.Tensor, key: torch.Tensor
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Add the latents and position keys of new positions; return those that attention sees."""
        end = self.length + latent.shape[1]
        self._kept[layer, :, self.length : end] = torch.cat((latent, key), -1)
        kept = self._kept[layer, :, max(0, end - self._window) : end]
        return kept[..., : latent.shape[-1]], kept[..., latent.shape[-1] :]


class Positions:
    """Rotations by the position (RoPE: Su et al., arXiv 2104.09864), for pairs (i, i + rope / 2)."""

    def __init__(self, first: int, number: int, rope: int, device: torch.device) -> None:
        frequencies = ROPE_BASE ** -(torch.arange(0, rope, 2, device=device) / rope)
        angles = torch.arange(first, first + number, device=device)[:, None] * frequencies
        self._cos, self._sin = angles.cos(), angles.sin()

    def rotate(self, x: torch.Tensor) -> torch.Tensor:
        """Rotate x, shape (..., t, rope)."""
        one, two = x.chunk(2, -1)
        return torch.cat((one * self._cos - two * self._sin, two * self._cos + one * self._sin), -1)


def latent_norm(width: int) -> nn.RMSNorm:
    """Return an RMSNorm for the output of a linear layer, which under autocast has another type."""
    norm = nn.RMSNorm(width)
    norm.register_forward_pre_hook(_as_weight_type)
    return norm


def _as_weight_type(norm: nn.RMSNorm, inputs: tuple[torch.Tensor, ...]) -> torch.Tensor:
    return inputs[0].to(norm.weight.dtype)


class LatentAttention(nn.Module):
    """Multi-head latent attention; all positions attend to themselves and to earlier ones."""

    def __init__(self, size: Size, layer: int) -> None:
        super().__init__()
        self._size, self._layer = size, layer
        self.query: nn.Module = nn.Linear(size.query_latent or size.width, size.heads * size.head, bias=False)
        if size.query_latent:  # equations 6 to 8
            down = nn.Linear(size.width, size.query_latent, bias=False)
            self.query = nn.Sequential(down, latent_norm(size.query_latent), self.query)
        self.compress = nn.Linear(size.width, size.latent + size.rope, bias=False)
        self.norm = latent_norm(size.latent)
        self.keys = nn.Linear(size.latent, size.heads * (size.head - size.rope), bias=False)
        self.values = nn.Linear(size.latent, size.heads * size.head, bias=False)
        self.out = nn.Linear(size.heads * size.head, size.width, bias=False)

    def forward(self, x: torch.Tensor, positions: Positions, cache: Cache | None = None) -> torch.Tensor:
        """Return shape (n, t, d) for x of this shape; cache: of earlier positions, which is extended."""
        size = self._size
        query = self.query(x).unflatten(-1, (size.heads, size.head)).transpose(1, 2)  # n, heads, t, head
        content, place = query.split((size.head - size.rope, size.rope), -1)
        place = positions.rotate(place)
        latent, key = self.compress(x).split((size.latent, size.rope), -1)
        latent, key = self.norm(latent), positions.rotate(key)
        if cache is None:
            attended = self._attend(content, place, latent, key)
        else:
            attended = self._attend_to_latents(content, place, *cache.extend(self._layer, latent, key))
        return self.out(attended.transpose(1, 2).flatten(2))  # type: ignore[no-any-return]

    def _attend(
        self, content: torch.Tensor, place: torch.Tensor, latent: torch.Tensor, key: torch.Tensor
    ) -> torch.Tensor:
        """Form keys and values, which is faster for whole sequences."""
        heads = (self._size.heads, -1)
        keys = self.keys(latent).unflatten(-1, heads).transpose(1, 2)
        keys = torch.cat((keys, key[:, None].expand(-1, self._size.heads, -1, -1)), -1)
        values = self.values(latent).unflatten(-1, heads).transpose(1, 2)
        return scaled_dot_product_attention(torch.cat((content, place), -1), keys, values, is_causal=True)

    def _attend_to_latents(
        self, content: torch.Tensor, place: torch.Tensor, latents: torch.Tensor, keys: torch.Tensor
    ) -> torch.Tensor:
        """Attend to cached positions without forming their keys and values.

        The matrix of the keys is applied to the query instead, and that of the values to the result.
        """
        size, number = self._size, content.shape[2]
        of_keys = self.keys.weight.view(size.heads, -1, size.latent)
        of_values = self.values.weight.view(size.heads, -1, size.latent)
        scores = content @ of_keys @ latents[:, None].mT + place @ keys[:, None].mT
        total = latents.shape[1]
        later = torch.ones(number, total, dtype=torch.bool, device=scores.device).triu(total - number + 1)
        weights = scores.div(sqrt(size.head)).masked_fill(later, -torch.inf).softmax(-1)
        return weights @ latents[:, None] @ of_values.mT


class FeedForward(nn.Module):
    """Dense SwiGLU layer: W_down (silu(W_gate x) * W_up x)."""

    def __init__(self, width: int, hidden: int) -> None:
        super().__init__()
        self.gate = nn.Linear(width, hidden, bias=False)
        self.up = nn.Linear(width, hidden, bias=False)
        self.down = nn.Linear(hidden, width, bias=False)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return the shape of x, (..., d)."""
        return self.down(silu(self.gate(x)) * self.up(x))  # type: ignore[no-any-return]


class Experts(SelfInitialising):
    """One shared expert, and routed ones, of which each token uses the best.

    The bias of an expert takes part in the choice only. `balance_` moves it against the expert's load, so
    that no loss for balance is needed (arXiv 2408.15664). It is a parameter without gradient, which devices
    average like all others.
    """

    def __init__(self, size: Size) -> None:
        super().__init__()
        self._active, self._balance_step = size.active, size.balance_step
        self.shared = FeedForward(size.width, size.expert_hidden)
        self.centroids = nn.Parameter(torch.empty(size.experts, size.width))
        self.bias = nn.Parameter(torch.empty(size.experts), requires_grad=False)
        # gate, up and down of each expert: a row for each, which can take turns in exchanges
        self.routed = nn.Parameter(torch.empty(size.experts, 3, size.expert_hidden, size.width))
        self.load = torch.zeros(0)
        """Tokens that each expert got in the last batch, shape (num_experts,)."""
        self.affinity: torch.Tensor | None = None
        """Of the last batch, shape (n, t, num_experts); kept only for a balance loss."""
        self._keeps_affinity = size.balance_loss > 0

    def initialise_(self, generator: torch.Generator) -> None:
        """Draw weights with the deviation of linear layers."""
        for weights in (self.centroids, self.routed):
            nn.init.normal_(weights, std=0.5 / sqrt(weights.shape[-1]), generator=generator)
        nn.init.zeros_(self.bias)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return shape (n, t, d) for x of this shape."""
        tokens = x.flatten(0, -2)
        affinity = torch.sigmoid(tokens @ self.centroids.T)
        self.affinity = affinity.view(*x.shape[:-1], -1) if self._keeps_affinity else None
        chosen = (affinity + self.bias).topk(self._active, sorted=False).indices
        gates = affinity.gather(1, chosen)
        gates = gates / gates.sum(1, keepdim=True)
        self.load = load = torch.bincount(chosen.flatten(), minlength=len(self.bias))
        # Pairs (token, expert) in the order of experts: each expert is applied once, to its own rows.
        order = chosen.flatten().argsort(stable=True)
        of_token = order // self._active
        inputs = torch.split(tokens[of_token], load.tolist())
        outputs = torch.cat([_expert(one, weights) for one, weights in zip(inputs, self.routed, strict=True)])
        weighted = (outputs * gates.flatten()[order, None]).to(tokens.dtype)  # they differ under autocast
        routed = torch.zeros_like(tokens).index_add(0, of_token, weighted)
        shared: torch.Tensor = self.shared(x)
        return shared + routed.view_as(x)

    def balance_(self) -> None:
        """Raise the bias of experts with less than the mean load, and lower that of the others."""
        load = self.load.to(self.bias.dtype)
        self.bias.add_(torch.sign(load.mean() - load), alpha=self._balance_step)


def _expert(x: torch.Tensor, weights: torch.Tensor) -> torch.Tensor:
    """Apply one expert to its tokens, shape (num_tokens, d)."""
    gate, up, down = weights.unbind()
    hidden = silu(x @ gate.T) * (x @ up.T)
    return hidden @ down


class Layer(nn.Module):
    """Attention, then experts or a dense feed-forward layer, each after an RMSNorm and beside the input."""

    def __init__(self, size: Size, layer: int) -> None:
        super().__init__()
        self.before_attention, self.before_experts = nn.RMSNorm(size.width), nn.RMSNorm(size.width)
        self.attention = LatentAttention(size, layer)
        dense = layer == 0 or not size.experts
        self.feed_forward = FeedForward(size.width, size.hidden) if dense else Experts(size)

    def forward(self, x: torch.Tensor, positions: Positions, cache: Cache | None = None) -> torch.Tensor:
        """Return shape (n, t, d) for x of this shape."""
        x = x + self.attention(self.before_attention(x), positions, cache)
        return x + self.feed_forward(self.before_experts(x))  # type: ignore[no-any-return]


class SecondToken(nn.Module):
    """Multi-token prediction: one more layer, which predicts the token after the next in training."""

    def __init__(self, size: Size) -> None:
        super().__init__()
        self.of_output, self.of_token = nn.RMSNorm(size.width), nn.RMSNorm(size.width)
        self.merge = nn.Linear(2 * size.width, size.width, bias=False)
        self.layer = Layer(size, size.depth)

    def forward(self, hidden: torch.Tensor, following: torch.Tensor, positions: Positions) -> torch.Tensor:
        """Return shape (n, t, d) for the last layer's output and the embeddings of the next tokens."""
        merged = self.merge(torch.cat((self.of_output(hidden), self.of_token(following)), -1))
        return self.layer(merged, positions)  # type: ignore[no-any-return]


class DeepSeek(nn.Module):
    """A language model that returns the logits of the next byte at each position."""

    def __init__(self, size: Size, *, predicts_second: bool = False) -> None:
        super().__init__()
        self.size = size
        self.embedding = nn.Embedding(VOCABULARY, size.width)
        self.layers = nn.ModuleList(Layer(size, layer) for layer in range(size.depth))
        self.norm = nn.RMSNorm(size.width)
        self.head = nn.Linear(size.width, VOCABULARY, bias=False)
        self.second = SecondToken(size) if predicts_second else None

    def forward(self, tokens: torch.Tensor, cache: Cache | None = None) -> torch.Tensor:
        """Return logits of shape (n, t, 256) for tokens of shape (n, t).

        cache: of the tokens before these, which is extended by these.
        """
        return self.head(self.norm(self._run(tokens, cache)))  # type: ignore[no-any-return]

    def predict_two(self, tokens: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        """Return logits of the next tokens, (n, t, 256), and of those after them, (n, t - 1, 256)."""
        assert self.second is not None
        hidden = self._run(tokens, None)
        following = self.embedding(tokens[:, 1:])
        positions = Positions(0, following.shape[1], self.size.rope, tokens.device)
        second = self.second(hidden[:, :-1], following, positions)
        return self.head(self.norm(hidden)), self.head(self.norm(second))

    def _run(self, tokens: torch.Tensor, cache: Cache | None) -> torch.Tensor:
        """Return the output of the last layer, shape (n, t, d)."""
        x, first = self.embedding(tokens), cache.length if cache else 0
        positions = Positions(first, tokens.shape[1], self.size.rope, tokens.device)
        for layer in self.layers:
            x = layer(x, positions, cache)
        if cache is not None:
            cache.length += tokens.shape[1]
        return x  # type: ignore[no-any-return]


def deepseek(model: Model, sample_shape: tuple[int, ...], num_outputs: int) -> DeepSeek:
    """Build a language model; the shape of samples and the number of outputs do not matter."""
    size = replace(
        SIZES[model.size],
        balance_step=model.balance_step,
        balance_loss=model.balance_loss,
        query_latent=model.query_latent,
    )
    return DeepSeek(size, predicts_second=model.multi_token)
