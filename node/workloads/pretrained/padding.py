"""Padding that does not change the outputs of a text classifier, whatever else is in a batch.

A tokenizer may pad on the left for a model with absolute positions, and some architectures mix padding into
their outputs in spite of the attention mask. Neither is declared anywhere, so each network is tried.
"""

from functools import partial
from typing import Literal, TypeAlias

import torch
from torch.nn.functional import pad
from torch.nn.utils.rnn import pad_sequence

from node.learning.inputs import Inputs
from node.learning.model.modes import evaluating
from node.workloads.pretrained.library import ROUNDING, Config, Network, Tokenizer, load_tokenizer
from node.workloads.pretrained.texts import model_limit, tokenise
from protocol.experiment.sections.learning import Model

Side: TypeAlias = Literal["left", "right"]

PROBE = "This is a short text, and it is padded."
PROBE_TOKENS = 12


def saved_pad_token(model: Model, config: Config) -> int:
    """Return the token that a trained head takes for padding: a decoder classifies the last other token."""
    tokenizer, saved = load_tokenizer(model), getattr(config.get_text_config(), "pad_token_id", None)
    if saved is not None and 0 <= saved < len(tokenizer):
        return int(saved)
    last = tokenise([PROBE], model.model_copy(update={"max_tokens": 0}), "probe")["input_ids"][0, -1]
    others = (token for token in (tokenizer.pad_token_id, *tokenizer.all_special_ids) if token != last)
    return int(next(others, tokenizer.pad_token_id))


def guard_padding_(network: Network, model: Model, *, is_private: bool) -> None:
    """Make the outputs for a row in a batch those that it has alone."""
    tokenizer, inner = load_tokenizer(model), network.get_base_model() if model.train == "lora" else network
    side, pad_token = safe_side(inner, model), _pad_token(inner)
    fits_tokenizer = (side, pad_token) == (tokenizer.padding_side, tokenizer.pad_token_id)
    # The heads of BART and T5 fail unless all rows have equally many end tokens, and a text may contain some.
    # Per-sample gradients need one pass for a batch; private batches have no padding, so they get it.
    end = inner.config.eos_token_id if inner.config.is_encoder_decoder and not is_private else None
    if not fits_tokenizer or end is not None:
        # An attribute instead of a wrapper keeps the names of the parameters.
        inner.forward = partial(_forward, inner, side, end)
    if not tokenizer.num_special_tokens_to_add():
        network.register_forward_pre_hook(_fill_empty_rows, with_kwargs=True)


def pad_like_(tokenizer: Tokenizer, network: Network, model: Model) -> None:
    """Let a tokenizer pad as a network needs it."""
    tokenizer.padding_side = safe_side(network, model) or tokenizer.padding_side
    if tokenizer.pad_token_id != _pad_token(network):
        tokenizer.pad_token = tokenizer.convert_ids_to_tokens(_pad_token(network))
    tokenizer.init_kwargs["padding_side"] = tokenizer.padding_side  # or it would not be saved


@torch.no_grad()
def safe_side(network: Network, model: Model) -> Side | None:
    """Return a side on which padding changes no output, the tokenizer's if possible, or None."""
    tokenizer, limit = load_tokenizer(model), model_limit(model)
    length = max(min(PROBE_TOKENS, limit // 2), tokenizer.num_special_tokens_to_add(pair=True) + 1)
    alone = tokenise([PROBE], model.model_copy(update={"max_tokens": length}), "probe")
    extra = min(PROBE_TOKENS, limit - alone["input_ids"].shape[1])
    sides: tuple[Side, ...] = ("left", "right") if tokenizer.padding_side == "left" else ("right", "left")
    plain = partial(type(network).forward, network)
    with evaluating(network):
        try:
            expected = plain(**alone).logits
        except RuntimeError, ValueError:  # some architectures need longer texts
            return sides[0]
        for side in sides:
            widths = (extra, 0) if side == "left" else (0, extra)
            padded = {name: pad(one, widths, value=_filler(network, name)) for name, one in alone.items()}
            if (plain(**padded).logits - expected).abs().max() <= ROUNDING * expected.abs().max():
                return side
    return None


def _forward(
    network: Network, side: Side | None, end: int | None, /, *args: torch.Tensor, **inputs: Inputs
) -> Inputs:
    """Pad the rows of a batch anew on one side; without a side, pass those of each length on their own."""
    plain, tokens, mask = partial(type(network).forward, network), inputs.get("input_ids"), None
    if tokens is not None and inputs.get("labels") is None:
        mask = inputs.get("attention_mask")
        mask = tokens != _pad_token(network) if mask is None else mask.bool()
    if tokens is None or mask is None:
        return plain(*args, **inputs)
    num_ends, lengths = (
        ((tokens == (-1 if end is None else end)) & mask).sum(1).tolist(),
        mask.sum(1).tolist(),
    )
    groups: dict[tuple[int, int], list[int]] = {}
    for row, length in enumerate(lengths):
        groups.setdefault((num_ends[row], 0 if side else length), []).append(row)

    def of_rows(rows: list[int]) -> Inputs:
        padded = {
            name: pad_sequence(
                [one[row, mask[row]] for row in rows],
                batch_first=True,
                padding_value=_filler(network, name),
                padding_side=side or "right",
            )
            for name, one in inputs.items()
            if isinstance(one, torch.Tensor) and one.shape[:2] == tokens.shape
        }
        return plain(**inputs | padded)

    outputs = list(map(of_rows, groups.values()))
    if len(outputs) == 1:
        return outputs[0]
    order = tokens.new_tensor([row for rows in groups.values() for row in rows]).argsort()
    return type(outputs[0])(logits=torch.cat([one.logits for one in outputs])[order])


def _fill_empty_rows(
    network: Network, args: tuple[Inputs, ...], inputs: dict[str, Inputs]
) -> tuple[tuple[Inputs, ...], dict[str, Inputs]]:
    """Let a text without any token consist of one pad token; attention over nothing is undefined."""
    if (mask := inputs.get("attention_mask")) is None or "input_ids" not in inputs:
        return args, inputs
    if not mask.shape[1]:
        inputs = {name: pad(one.long(), (0, 1), value=_filler(network, name)) for name, one in inputs.items()}
    mask = inputs["attention_mask"].clone()
    mask[:, 0] += mask.sum(1) == 0
    return args, inputs | {"attention_mask": mask}


def _filler(network: Network, name: str) -> int:
    return _pad_token(network) if name == "input_ids" else 0


def _pad_token(network: Network) -> int:
    return int(network.config.get_text_config().pad_token_id)
