"""Tiny random models of the real classes of transformers, each saved in a folder."""

import json

import torch

import hearsay
from node.learning.global_state.seeded import seeded
from node.learning.model.model_file import save_model
from node.workloads.data.datasets import open_all
from node.workloads.pretrained.build import build_pretrained
from node.workloads.tasks import create_task
from protocol.data.stored import DATA, StoredData
from protocol.experiment.files.toml_file import dump

SIZES = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
SPECIAL = ["<|pad|>", "<|start|>", "<|end|>"]
CHAT = (
    "{% for m in messages %}<|start|>{{ m.role[0] }}:{{ m.content }}<|end|>{% endfor %}"
    "{% if add_generation_prompt %}<|start|>a:{% endif %}"
)


def save_tokenizer(folder):
    """Save a tokenizer with one token for each byte; return what a configuration needs to know of it."""
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers
    from transformers import PreTrainedTokenizerFast

    tokens = [*SPECIAL, *sorted(pre_tokenizers.ByteLevel.alphabet())]
    inner = Tokenizer(models.BPE({token: k for k, token in enumerate(tokens)}, []))
    inner.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    inner.decoder = decoders.ByteLevel()
    pad, start, end = SPECIAL
    PreTrainedTokenizerFast(
        tokenizer_object=inner, pad_token=pad, bos_token=start, eos_token=end, chat_template=CHAT
    ).save_pretrained(folder)
    return {"vocab_size": len(tokens), "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2}


def tiny_llama(folder, **changes):
    """Save a causal language model as SmolLM2 is saved: in bfloat16, with tied embeddings."""
    from transformers import LlamaConfig, LlamaForCausalLM

    own = {"tie_word_embeddings": True, "initializer_range": 0.2}  # wide logits, which adapters can steer
    with seeded(0):
        model = LlamaForCausalLM(LlamaConfig(**SIZES | save_tokenizer(folder) | own | changes))
    model.to(torch.bfloat16).save_pretrained(folder)
    return folder


def tiny(folder, kind, head, **changes):
    """Save a model of any architecture for text, with a head such as `CausalLM`."""
    import transformers

    settings = SIZES | save_tokenizer(folder) | {"initializer_range": 0.2} | changes
    config = transformers.AutoConfig.for_model(kind, **settings)
    with seeded(0):
        getattr(transformers, f"AutoModelFor{head}").from_config(config).save_pretrained(folder)
    return folder


def tiny_bert(folder):
    """Save an encoder as BERT is published: with neither pooler nor classifier; in several files."""
    from transformers import BertConfig, BertForMaskedLM

    config = BertConfig(**SIZES | save_tokenizer(folder), max_position_embeddings=40, initializer_range=0.2)
    with seeded(0):
        BertForMaskedLM(config).save_pretrained(folder, max_shard_size="50KB")
    return folder


def tiny_for_images(folder, kind, **changes):
    """Save a `vit` or a `resnet` for images of 16 pixels, with 7 classes; changes: of its processor."""
    from transformers import AutoConfig, AutoModelForImageClassification

    sizes = {
        "vit": SIZES | {"image_size": 16, "patch_size": 4},
        "resnet": {"embedding_size": 8, "hidden_sizes": [8, 16], "depths": [1, 1]},
    }
    with seeded(0):
        config = AutoConfig.for_model(kind, num_labels=7, **sizes[kind])
        AutoModelForImageClassification.from_config(config).save_pretrained(folder)
    processor = {"size": 16, "image_mean": [0.4, 0.5, 0.6], "image_std": [0.3, 0.2, 0.1]} | changes
    (folder / "preprocessor_config.json").write_text(json.dumps(processor))
    return folder


def as_if_trained(experiment, folder, noise=0.05, **stored):
    """Return a run whose devices have moved x at random; stored: changes of its schema."""
    folder.mkdir()
    schema = open_all(experiment, create_task(experiment.task).label_kind)[1].model_copy(update=stored)
    (folder / "experiment.toml").write_text(dump(experiment))
    (folder / DATA).write_text(StoredData(is_local=False, fingerprints=(), encoding=schema).model_dump_json())
    model, generator = build_pretrained(experiment, schema), torch.Generator().manual_seed(0)
    for device in range(2):
        model.parameters.add_(noise * torch.randn(len(model.parameters), generator=generator))
        save_model(model, folder / f"device-{device}.safetensors", {})
    return hearsay.load(folder)
