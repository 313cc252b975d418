"""A small vision transformer (Dosovitskiy et al., "An Image is Worth 16x16 Words", ICLR 2021).

Patches become tokens with learned position embeddings. Blocks apply LayerNorm before attention and before the
MLP (GELU). The mean of all tokens is classified, without a class token (as in Beyer et al., arXiv
2205.01580). No dropout.
"""

import torch
from torch import nn
from torch.nn.functional import scaled_dot_product_attention

from node.learning.model.flat_model import SelfInitialising
from protocol.experiment.sections.learning import Model

MLP_RATIO = 4
"""Hidden width of a block's MLP, in multiples of the token width."""

POSITIONS_STD = 0.02
"""Initial standard deviation of the position embeddings."""


class Positions(SelfInitialising):
    """Trainable position embeddings, added to the tokens; tokens have shape (n, num_tokens, width)."""

    def __init__(self, num_tokens: int, width: int) -> None:
        super().__init__()
        self.weight = nn.Parameter(torch.empty(num_tokens, width))

    def initialise_(self, generator: torch.Generator) -> None:
        """Draw the embeddings from a normal distribution."""
        nn.init.normal_(self.weight, std=POSITIONS_STD, generator=generator)

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return the tokens plus their position embeddings."""
        return tokens + self.weight


class Attention(nn.Module):
    """Multi-head self-attention (Vaswani et al., arXiv 1706.03762, 3.2) for tokens of shape (n, t, width)."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self._heads = heads
        self.query_key_value = nn.Linear(width, 3 * width)
        self.out = nn.Linear(width, width)

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return softmax(q k^T / sqrt(width / heads)) v of each head, combined by a linear layer."""
        heads = self.query_key_value(tokens).unflatten(
            -1, (3, self._heads, -1)
        )  # n, t, 3, heads, width / heads
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        attended = scaled_dot_product_attention(query, key, value)
        return self.out(attended.transpose(1, 2).flatten(2))  # type: ignore[no-any-return]


class Block(nn.Module):
    """Transformer block: self-attention, then an MLP for each token, both with a residual connection."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.attend = nn.Sequential(nn.LayerNorm(width), Attention(width, heads))
        self.transform = nn.Sequential(
            nn.LayerNorm(width),
            nn.Linear(width, MLP_RATIO * width),
            nn.GELU(),
            nn.Linear(MLP_RATIO * width, width),
        )

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return tokens of the same shape."""
        tokens = tokens + self.attend(tokens)
        return tokens + self.transform(tokens)  # type: ignore[no-any-return]


class Mean(nn.Module):
    """Mean over the tokens of each image."""

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return shape (n, width)."""
        return tokens.mean(dim=1)


class Tokens(nn.Module):
    """Converts the output of the patch convolution to a sequence of tokens."""

    def forward(self, patches: torch.Tensor) -> torch.Tensor:
        """Reshape (n, width, rows, columns) to (n, rows * columns, width)."""
        return patches.flatten(2).transpose(1, 2)


def vit(model: Model, sample_shape: tuple[int, ...], num_outputs: int) -> nn.Sequential:
    """Build patch and position embeddings, blocks, a last LayerNorm, the mean of all tokens, a linear layer.

    With C channels, t patches of P x P pixels, width d, depth L and K classes it has
    (C P^2 + 1) d + t d + L (12 d^2 + 13 d) + 2 d + (d + 1) K parameters.
    """
    channels, height, width = sample_shape
    size = model.patch_size
    return nn.Sequential(
        nn.Conv2d(channels, model.width, size, stride=size),
        Tokens(),
        Positions((height // size) * (width // size), model.width),
        *(Block(model.width, model.heads) for _ in range(model.depth)),
        nn.LayerNorm(model.width),
        Mean(),
        nn.Linear(model.width, num_outputs),
    )
