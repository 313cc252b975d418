"""The GRPOTrainer of TRL as one device of a run. The model learns which day follows which."""

import argparse

from datasets import Dataset
from tokenizers import Tokenizer, decoders, models, pre_tokenizers
from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast, set_seed
from trl import GRPOConfig, GRPOTrainer

import hearsay

END = "<end>"
DAYS = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"]
PROBLEMS = [{"prompt": f"The day after {DAYS[i - 1]} is", "answer": day} for i, day in enumerate(DAYS)]


def correct(completions, answer, **_):
    return [float(text.strip() == day) for text, day in zip(completions, answer, strict=True)]


def tiny_model():
    """Return an untrained language model, and a tokenizer that knows only the words of the problems."""
    words = [END, "The", " day", " after", " is", *(f" {day}" for day in DAYS)]
    tokenizer = Tokenizer(models.WordLevel({word: i for i, word in enumerate(words)}, unk_token=END))
    tokenizer.pre_tokenizer = pre_tokenizers.Split(" ", "merged_with_next")
    tokenizer.decoder = decoders.Fuse()
    sizes = {"hidden_size": 64, "intermediate_size": 64, "num_hidden_layers": 1, "num_attention_heads": 2}
    model = LlamaForCausalLM(LlamaConfig(vocab_size=len(words), bos_token_id=None, eos_token_id=0, **sizes))
    return model, PreTrainedTokenizerFast(tokenizer_object=tokenizer, eos_token=END)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--model", help="a pretrained model, by name or folder; by default a tiny, untrained one")
parser.add_argument("--steps", type=int, default=60)
options = parser.parse_args()

set_seed(0)
model, tokenizer = (options.model, None) if options.model else tiny_model()
GRPOTrainer(
    model,
    reward_funcs=correct,
    args=GRPOConfig(
        "out",
        max_steps=options.steps,
        learning_rate=2e-5 if options.model else 5e-3,
        per_device_train_batch_size=48,
        num_generations=16,
        max_completion_length=1,
        logging_steps=5,
        save_strategy="no",
        bf16=False,
        activation_checkpointing=False,
        seed=hearsay.device_seed(),
    ),
    train_dataset=hearsay.shard(Dataset.from_list(PROBLEMS)).repeat(3),  # even one problem fills a batch
    processing_class=tokenizer,
    callbacks=[hearsay.TrainerCallback(score="reward")],
).train()
