"""Small runs that together use every kind of part, to be run on the stand-in for a GPU."""

import json
import shutil

import numpy as np
from PIL import Image

from tests.support import ROOT
from tests.support.pretrained import tiny_bert, tiny_for_images, tiny_llama

ROUNDS = 2
COMMON = f"""\
devices = 2
rounds = {ROUNDS}
training = {{ local_steps = 2, batch_size = 4, learning_rate = 0.1 }}  # SGD, since AdamW amplifies rounding
"""
FEW = "data.max_samples=32 data.max_test_samples=4"
TEXT = f"{FEW} data.context=16 model.kind=deepseek task.kind=language"
SUMS = "data.kind=sums data.terms=2 data.num_samples=40 data.max_test_samples=2"
PROBLEMS = "data.kind=problems data.file=problems.jsonl data.max_test_samples=2 task.max_tokens=3"
GRPO = "task.kind=grpo task.prompts=2 task.completions=3 task.reward=parts:reward"
ADAMW = "training.optimiser=adamw training.learning_rate=0.001"
VECTORS = "data.kind=synthetic data.num_samples=60 data.num_features=6 model.kind=mlp"

CASES = {
    "table": "data.kind=table data.file=iris.csv data.label=species model.kind=mlp training.momentum=0.5 "
    "aggregation.correction=exact_diffusion training.calibration_rounds=1 codec.kind=int8 "
    "radio.arq=selective_repeat radio.tx_power_dbm=-5 codec.packet_bytes=64",
    "verdict": "data.kind=table data.file=iris.csv data.label=species model.kind=tabular "
    "task.decision_rule=balanced validation.fraction=0.2 validation.verdict=true model.damp_gradients=true",
    "scaled labels": "data.kind=table data.file=iris.csv data.label=sepal_length model.kind=tabular "
    "task.kind=regression validation.fraction=0.2 validation.verdict=true transport.kind=nccl",
    "scaled mlp": "data.kind=table data.file=iris.csv data.label=sepal_length model.kind=mlp "
    "task.kind=regression",
    "unscaled mlp": "data.kind=table data.file=iris.csv data.label=sepal_length model.kind=mlp "
    "task.kind=regression model.scale_labels=false training.learning_rate=0.01",
    "custom components": "devices=3 data.kind=parts:items model.kind=parts:model task.kind=parts:Counting "
    'model.local=["0.bias"] training.optimiser=optimiser:SignSGD aggregation.rule=mixing_rule:trimmed_mean '
    "aggregation.correction=correction:OuterMomentum codec.kind=compressor:Companded "
    "codec.parameters=random_part:random_part",
    "attacked": f"{VECTORS} devices=4 graph.kind=complete aggregation.rule=median codec.packet_bytes=64 "
    'radio.tx_power_dbm=-5 attack=[{kind="alie",devices=[0]},{kind="label_flip",devices=[1]}]',
    "tree": "devices=3 data.kind=leaf data.file=leaf.json model.kind=mlp model.norm=none codec.kind=fp8 "
    "data.partition=iid aggregation.kind=tree aggregation.epoch_rounds=1 training.device_weights=samples",
    "compressed tree": "devices=3 data.kind=parts:items model.kind=parts:model method=diloco "
    "codec.kind=rotated aggregation.epoch_rounds=1",
    "secure sums": f"{VECTORS} devices=3 aggregation.secure=true radio.kind=ideal runtime.site_files=local",
    "tree over nccl": f"{VECTORS} method=diloco aggregation.epoch_rounds=1 transport.kind=nccl",
    "buckets over nccl": f"{VECTORS} radio.kind=ideal transport.kind=nccl transport.bucket_bytes=4096",
    "server in buckets": f"{VECTORS} method=fedavgm radio.kind=ideal transport.kind=nccl "
    "transport.bucket_bytes=1024 aggregation.final_average=true",
    "ring": "devices=3 data.kind=parts:several_labels task.kind=multilabel model.kind=mlp "
    "aggregation.kind=ring aggregation.epoch_rounds=1 codec.kind=float16",
    "server": "devices=3 data.kind=parts:items model.kind=parts:model aggregation.kind=server "
    "codec.kind=int8 aggregation.correction=scaffold "
    "aggregation.participation=0.7 training.device_weights=samples",
    "buffering server": f"{VECTORS} devices=3 method=fedbuff budget.joules=1000",
    "base station": f"{VECTORS} devices=3 aggregation.server_trains=false aggregation.downlink=ideal",
    "two tiers": f"{VECTORS} devices=3 method=hierfavg aggregation.cluster_rounds=1",
    "compressed server": "devices=3 data.kind=parts:items model.kind=parts:model aggregation.kind=server "
    "codec.kind=top_k",
    "robust server": f"{VECTORS} devices=3 aggregation.kind=server aggregation.rule=median "
    'aggregation.outer_adam=true attack=[{kind="noise",devices=[1]}]',
    "auto": "data.kind=regression:data model.kind=mlp task.kind=regression aggregation.kind=auto "
    "aggregation.epoch_rounds=1 training.schedule=cosine transport.kind=memory training.evaluate=mean",
    "stale": f"{VECTORS} aggregation.staleness_rounds=1 graph.kind=random_pairs radio.arq=selective_repeat "
    "training.schedule=linear",
    "sam": f"{VECTORS} training.sam_radius=0.05 training.proximal=0.1 training.momentum=0.5 "
    "training.reset_momentum=true aggregation.correction=quasi_global",
    "outer": f"{VECTORS} aggregation.correction=outer aggregation.outer_nesterov=true "
    "data.num_classes=2 task.class_weights=[1,3] aggregation.final_average=true",
    "private": f"{VECTORS} privacy.noise_multiplier=1 training.batch_size=1 task.class_weights=balanced",
    "two bits": f"{VECTORS} codec.kind=rotated aggregation.method=gradient_tracking",
    "pairs": f"{VECTORS} graph.kind=random_pairs codec.kind=rotated training.local_epochs=1 "
    "aggregation.correction=exact_diffusion aggregation.correction_scale=common",
    "own method": f"{VECTORS} codec.kind=random_k aggregation.step=0.1 aggregation.method=method:Wary",
    "declared messages": f"{VECTORS} devices=3 radio.cast=unicast "
    "aggregation.method=custom_methods:Addressed aggregation.upwards=true aggregation.each=true",
    "own method of a server": f"{VECTORS} devices=3 aggregation.kind=server radio.kind=analog "
    "aggregation.method=custom_methods:Tracking",
    "top-k": f"{VECTORS} codec.kind=top_k aggregation.step=0.2 radio.arq=selective_repeat",
    "policy": f"{VECTORS} policy.kind=parts:policy training.schedule=step training.decay_rounds=1",
    "policy of a server": f"{VECTORS} policy.kind=parts:policy aggregation.kind=server "
    "training.schedule=inverse_time",
    "sparseloco": "devices=3 data.kind=parts:items model.kind=parts:model method=sparseloco "
    "aggregation.resync=false",
    "push-sum": f"{VECTORS} aggregation.method=push_sum codec.kind=int8 training.schedule=parts:schedule",
    "orthogonal": f"{VECTORS} radio.kind=analog radio.analog.superposition=orthogonal "
    'attack=[{kind="ipm",devices=[1]}]',
    "own transceiver": f"{VECTORS} radio.kind=analog radio.transceiver=parts:transceiver "
    "radio.analog.power_limit=mean",
    "analog server": f"{VECTORS} devices=3 aggregation.kind=server radio.kind=analog",
    "adaptive": f"{VECTORS} training.local_steps=adaptive budget.joules=0.02 training.averaging=plain "
    "radio.bad_packets=accept radio.tx_power_dbm=-5 codec.kind=int8",
    "fitted": f"{VECTORS} training.local_steps=adaptive training.step_rule=fitted aggregation.kind=tree "
    "rounds=4 budget.joules=0.04",
    "analog": "data.kind=quadratic data.num_samples=16 data.num_features=8 model.kind=vector "
    "task.kind=quadratic radio.kind=analog radio.analog.payload=differences radio.analog.refresh_rounds=2",
    "cnn": f"{FEW} data.kind=digits model.kind=cnn model.channels=[4] transport.kind=nccl "
    "training.evaluate=all",
    "resnet": "data.kind=image_folder data.file=images data.image_size=8 model.kind=resnet20 "
    "aggregation.kind=none training.local_steps=1",
    "vit": "data.kind=image_folder data.file=images data.image_size=8 model.kind=vit model.width=8 "
    "model.depth=1 radio.kind=ideal transport.kind=gloo aggregation.correction=none",
    "language": f"{TEXT} {ADAMW} data.kind=text data.file=text.txt model.multi_token=true "
    'model.balance_loss=0.1 model.query_latent=8 codec.parameters=turns codec.in_turns=["*experts*"] '
    "training.clip_norm=1",
    "grpo": f"{SUMS} {GRPO} {ADAMW} model.kind=deepseek model.size=pocket task.kl_penalty=0.1",
    "distillation": f"{PROBLEMS} model.kind=deepseek model.size=pocket task.kind=distillation "
    "task.teacher=teacher task.reward=parts:reward",
    "lora grpo": f"{PROBLEMS} {GRPO} {ADAMW} model.name=./llama task.mean_over=completions",
    "pretrained solutions": f"{PROBLEMS} model.name=./llama model.train=all task.kind=solutions "
    "task.reward=number task.chat_template=false",
    "pretrained texts": "data.kind=table data.file=texts.csv model.name=./bert",
    "pretrained images": "data.kind=image_folder data.file=images model.name=./resnet model.train=head",
}
"""Settings of each run, apart by spaces."""
TEACHER = f"{PROBLEMS} model.kind=deepseek model.size=pocket task.kind=solutions task.reward=exact rounds=1"

PARTS = """\
import torch
from torch import nn

import hearsay


class Items(torch.utils.data.Dataset):
    def __len__(self):
        return 60

    def __getitem__(self, index):
        return torch.randn(6) + index % 2, index % 2


def items():
    return hearsay.Dataset(Items())


def several_labels():
    x = torch.randn(60, 6)
    return hearsay.Dataset(x, (x[:, :3] > 0).float())


def model():
    return nn.Sequential(nn.Linear(6, 8), nn.BatchNorm1d(8), nn.Dropout(0.5), nn.Linear(8, 2))


def transceiver(block):
    block.add_signals(block.weights)
    block.add_noise(1e-3)
    return [1.5] * len(block.senders)


def policy(state):
    return hearsay.Decision(sends=~(state.update_norm > 1e9), bits=6)


def schedule(step):
    return 1 / (1 + step)


def reward(completion):
    return 1 + sum(completion.encode()) % 7


class Counting(hearsay.Task):
    "It keeps one tensor on the host, and one where the model is."

    def __init__(self):
        self.seen, self.mean = torch.ones(2), 0.0

    def loss(self, model, batch):
        logits = model(batch.x)
        self.seen += batch.y.cpu().bincount(minlength=2)
        self.mean = (self.mean + logits.detach().mean(0)) / 2
        return nn.functional.cross_entropy(logits - self.mean, batch.y, 1 / self.seen.to(logits.device))

    def evaluate(self, model, data):
        return {"loss": nn.functional.cross_entropy(model(data.x), data.y)}

    def state_dict(self):
        return {"seen": self.seen, "mean": self.mean}

    def load_state_dict(self, state):
        self.seen, self.mean = state["seen"], state["mean"]


class Careless(Counting):
    def loss(self, model, batch):
        return nn.functional.cross_entropy(model(batch.x), batch.y, weight=torch.ones(2))
"""


def write_files(folder):
    """Write the experiment, and the data and custom components that the cases name."""
    (folder / "common.toml").write_text(COMMON)
    (folder / "parts.py").write_text(PARTS)
    examples = ROOT / "examples"
    for file in (examples / "iris.csv", examples / "regression.py", *examples.glob("lab/*.py")):
        shutil.copy(file, folder)
    shutil.copy(ROOT / "tests/support/custom_methods.py", folder)
    rng = np.random.default_rng(0)
    (folder / "text.txt").write_text("".join(f"{k} times {k} is {k * k}.\n" for k in range(500)))
    (folder / "texts.csv").write_text("text,label\n" + "".join(f"{k**3} a,{k % 2}\n" for k in range(30)))
    problems = [json.dumps({"prompt": f"{k}+1=", "answer": str(k + 1)}) for k in range(24)]
    (folder / "problems.jsonl").write_text("\n".join(problems))
    user = {"x": rng.random((40, 6)).tolist(), "y": [0, 1] * 20}
    leaf = {"users": ["a"], "num_samples": [40], "user_data": {"a": user}}
    (folder / "leaf.json").write_text(json.dumps(leaf))
    for k in range(24):
        (folder / "images" / "ab"[k % 2]).mkdir(parents=True, exist_ok=True)
        pixels = rng.integers(0, 256, (8, 8, 3), np.uint8)
        Image.fromarray(pixels).save(folder / "images" / "ab"[k % 2] / f"{k}.png")


def write_models(folder):
    """Write the pretrained models that the cases name."""
    tiny_llama(folder / "llama")
    tiny_bert(folder / "bert")
    tiny_for_images(folder / "resnet", "resnet")
