"""`data.encoder = "pretrained"`: the last layer of a frozen network, pooled over tokens or patches."""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import file_digest, sha256

import numpy as np
import torch

from node.workloads.data.arrays import as_inputs
from node.workloads.data.reader import Array
from node.workloads.pretrained.hub import locate, refusal
from node.workloads.pretrained.images import ImageClassifier, image_format, takes_images
from node.workloads.pretrained.library import Network, library, load_config
from node.workloads.pretrained.texts import tokenise
from node.workloads.pretrained.weights import read_weights
from protocol.experiment.sections.learning import Model

SUFFIXES = (".json", ".txt", ".model", ".safetensors")
"""The files of a folder that decide what its model computes."""


def version_of(model: Model) -> str:
    """Return the commit of a model of the hub, or a hash of the files in a folder; raises BadInput."""
    folder = locate(model)
    if not model.folder:
        return folder.name
    digest = sha256()
    try:
        for file in sorted(one for one in folder.iterdir() if one.suffix in SUFFIXES):
            with file.open("rb") as stream:
                digest.update(file_digest(stream, sha256).digest())
    except OSError as error:
        raise refusal(model, f"cannot be read ({error.strerror})") from error
    return digest.hexdigest()[:16]


@torch.no_grad()
def encode_texts(texts: Sequence[str], model: Model, version: str) -> Array:
    """Return the mean over the tokens of each text, scaled to the length 1; raises BadInput."""
    if takes_images(model):
        raise refusal(model, "takes images, and the samples are texts; name a model for text")
    network = _network(model, version)
    tokens = tokenise(texts, model, "data.text")
    with library(model, failure="cannot encode these texts"):
        states = network(**tokens).last_hidden_state
        sums = (states * tokens["attention_mask"].unsqueeze(2)).sum(1)
    return torch.nn.functional.normalize(sums).numpy()


@torch.no_grad()
def encode_images(images: Array, model: Model, version: str, *, are_resized: bool) -> Array:
    """Return the mean over the patches of each image, after the first token of a transformer.

    Args:
        images: Pixels of the type uint8, or floats in [0, 1] with channels first.
        model: The network.
        version: The result of `version_of`.
        are_resized: Whether the model's processor has resized the images when they were read.

    Raises:
        BadInput: The samples are no images, or the model takes none.
    """
    require_images(model)
    x = as_inputs(images, "data")
    if x.dtype != np.float32 or x.ndim != 4 or x.shape[1] not in (1, 3):
        found = f"{images.dtype} of the shape {images.shape[1:]}"
        raise refusal(model, f"takes images, and the samples are {found}; give grey or RGB images")
    network = _network(model, version)
    preparing = ImageClassifier(network, image_format(model), None, are_resized=are_resized)
    pixels = preparing.pixel_values(torch.tensor(x))
    size = f" at data.encoder_image_size = {model.image_size}" if model.image_size else ""
    with library(model, failure=f"cannot encode these images{size}"):
        states: torch.Tensor = network(pixel_values=pixels).last_hidden_state
    if states.ndim == 4:  # of a convolutional network
        return states.mean((2, 3)).numpy()
    return torch.cat([states[:, 0], states.mean(1)], 1).numpy()


def require_images(model: Model) -> None:
    """Raise BadInput unless a model takes images."""
    if not takes_images(model):
        raise refusal(model, "takes texts, and the samples are images or arrays; name a model for images")


def forget_network() -> None:
    """Free the memory of the network, which training does not need."""
    _network.cache_clear()


@lru_cache(maxsize=1)
def _network(model: Model, _version: str) -> Network:
    """Return the network without any head, in evaluation mode."""
    config = load_config(model)
    with library(model) as (transformers, _):
        found = transformers.MODEL_MAPPING[type(config)]
        # Given no folder, transformers opens no file that could name code.
        network, report = (found[0] if isinstance(found, tuple) else found).from_pretrained(
            None, config=config, state_dict=read_weights(model), dtype=torch.float32, output_loading_info=True
        )
    if lacking := sorted(name for name in report["missing_keys"] if "pooler" not in name):
        raise refusal(model, f"has no weights that fit {lacking[0]}; name a complete model")
    network.eval()
    return network.get_encoder() if config.is_encoder_decoder else getattr(network, "vision_model", network)
