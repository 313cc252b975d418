"""Texts for a pretrained classifier: its tokenizer makes each batch."""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from itertools import batched
from threading import Lock

import numpy as np

from node.learning.global_state.seeded import seeded
from node.learning.inputs import Inputs
from node.workloads.data.collate import LABEL_KEYS, Item, label_key, split_item, stack_labels
from node.workloads.data.items import SCAN_BATCH, ItemReader
from node.workloads.data.reader import Array, Found
from node.workloads.pretrained.library import load_config, load_tokenizer
from protocol.data.schema import SampleForm
from protocol.data.spelling import listed
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model
from protocol.partition import Indices

USUAL_TEXT = "text"
NO_LIMIT = 2**30
_POSITIONS_FROM_TWO = (
    "roberta",
    "camembert",
    "data2vec-text",
    "esm",
    "ibert",
    "longformer",
    "luke",
    "mpnet",
    "xmod",
)
_tokenising = Lock()
"""A tokenizer keeps the truncation of its last call, and devices may be threads."""


class TextReader(ItemReader):
    """Reads items that have a label, and a text or a pair of texts."""

    def __init__(self, items: Item, where: str, model: Model) -> None:
        super().__init__(items, where, self._tokenised)
        self._model = model

    def count_truncated(self, rows: Indices) -> int:
        """Return how many of some rows have more tokens than the model gets."""
        with seeded(0):
            samples = (self._split(self._item(row))[0] for row in rows.tolist())
            return count_truncated(samples, self._model, self._where)

    def _tokenised(self, items: list[Item]) -> tuple[Inputs, Array]:
        samples, labels = zip(*map(self._split, items), strict=True)
        return tokenise(samples, self._model, self._where), stack_labels(labels, self._where)

    def _split(self, item: Item) -> tuple[Item, Item]:
        if isinstance(item, Mapping) and (label := label_key(item)):
            return {name: value for name, value in item.items() if name != label}, item[label]
        return split_item(item, f"{self._where}: an item is")

    def _form(self, rows: Indices) -> SampleForm:
        return SampleForm(dtype="other")


def tokenise(samples: Sequence[Item], model: Model, where: str) -> Inputs:
    """Return the model's inputs for texts, pairs, or dicts with them or with tokens; raises BadInput."""
    tokenizer = load_tokenizer(model)
    if _has_tokens(samples[0]):
        names = [name for name in tokenizer.model_input_names if name in samples[0]]
        tokens = [{name: np.asarray(one[name]).tolist() for name in names} for one in samples]
        return dict(tokenizer.pad(tokens, return_tensors="pt"))
    columns, limit = _columns(samples, where), max_tokens(model)
    with _tokenising:
        return dict(tokenizer(*columns, padding=True, truncation=True, max_length=limit, return_tensors="pt"))


def count_truncated(samples: Iterable[Item], model: Model, where: str) -> int:
    """Return how many samples lose tokens in `tokenise`; raises BadInput."""
    tokenizer, limit, number = load_tokenizer(model), max_tokens(model), 0
    texts = (one for one in samples if not _has_tokens(one))
    for some in batched(texts, SCAN_BATCH, strict=False):
        with _tokenising:
            rows = tokenizer(*_columns(some, where), verbose=False)["input_ids"]
        number += sum(len(row) > limit for row in rows)
    return number


def truncation_warning(counts: Mapping[str, tuple[int, int]], model: Model, where: str) -> tuple[str, ...]:
    """Return a warning if any text is truncated; counts: truncated and all samples, by what they are."""
    if not any(truncated for truncated, _ in counts.values()):
        return ()
    shares = " and ".join(f"{truncated:,} of {total:,} {what}" for what, (truncated, total) in counts.items())
    limit, most = max_tokens(model), model_limit(model)
    lost = "beginning" if load_tokenizer(model).truncation_side == "left" else "end"
    remedy = (
        "the model or its tokenizer accepts no more, so split or shorten them"
        if limit == most
        else "model.max_tokens sets this"
    )
    return (f"{where}: {shares} are truncated to {limit:,} tokens, and lose their {lost}; {remedy}",)


def truncated_texts(found: Found, train: Indices, test: Indices, model: Model, where: str) -> tuple[str, ...]:
    """Return a warning if some of the training and test rows of a data set are truncated."""
    sets = {"training texts": (found.samples, train), "test texts": (found.test or found.samples, test)}
    counts = {
        what: (reader.count_truncated(rows), len(rows))
        for what, (reader, rows) in sets.items()
        if isinstance(reader, TextReader)
    }
    return truncation_warning(counts, model, where)


@cache
def max_tokens(model: Model) -> int:
    """Return the length at which texts are cut; raises BadInput."""
    least, most = load_tokenizer(model).num_special_tokens_to_add(pair=True) + 1, model_limit(model)
    if model.max_tokens and not least <= model.max_tokens <= most:
        raise BadInput(f"model.max_tokens = {model.max_tokens}: {model.name} takes {least} to {most}")
    return model.max_tokens or most


@cache
def model_limit(model: Model) -> int:
    """Return the most tokens that both the tokenizer and the network of a model allow."""
    config = load_config(model)
    positions = getattr(config.get_text_config(), "max_position_embeddings", None) or 0
    if any(name in config.model_type for name in _POSITIONS_FROM_TWO):
        positions -= 2
    return int(min(load_tokenizer(model).model_max_length, positions if positions > 0 else NO_LIMIT))


def _has_tokens(sample: Item) -> bool:
    return isinstance(sample, Mapping) and "input_ids" in sample


def _columns(samples: Sequence[Item], where: str) -> list[list[str]]:
    texts = [_texts(one, where) for one in samples]
    if len(set(map(len, texts))) > 1:
        raise BadInput(f"{where}: some samples are one text, and others two; give all the same number")
    return list(map(list, zip(*texts, strict=True)))


def _texts(sample: Item, where: str) -> list[str]:
    if isinstance(sample, Mapping):
        others = [
            value for name, value in sample.items() if name not in LABEL_KEYS and isinstance(value, str)
        ]
        named = [sample[name] for name in (USUAL_TEXT, "text_pair") if name in sample]
        if not named and len(others) > 1:  # one may be an identifier
            raise BadInput(
                f"{where}: an item has several texts among {listed(map(str, sample))}; call the one to "
                f"classify `{USUAL_TEXT}`, and the second of a pair `text_pair`"
            )
        sample = named or others
    texts = list(sample) if isinstance(sample, list | tuple | np.ndarray) else [sample]
    if len(texts) not in (1, 2) or not all(isinstance(text, str) for text in texts):
        raise BadInput(
            f"{where}: a sample is not text, and the model classifies texts; give a text, a pair, or a dict "
            f"with the key `{USUAL_TEXT}`"
        )
    return list(map(str, texts))
