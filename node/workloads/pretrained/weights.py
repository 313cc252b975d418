"""Pretrained weights as float32, mapped from files, so that they lie once in the memory of a host."""

import json
from itertools import accumulate
from pathlib import Path

import torch
from safetensors.torch import load_file

from node.host.array_cache import Arrays, cached
from node.learning.model.frozen import ALIGNMENT_BYTES
from node.workloads.pretrained.hub import WEIGHTS, locate, require_memory
from protocol.experiment.sections.learning import Model
from protocol.host.progress import report_progress


def read_weights(model: Model) -> dict[str, torch.Tensor]:
    """Return all tensors of a model by name; writing to one changes no file."""
    files = _files(locate(model))
    tensors = {name: tensor for file in files for name, tensor in sorted(load_file(file).items())}
    others = {name: t for name, t in tensors.items() if t.is_floating_point() and t.dtype != torch.float32}
    if not others:
        return tensors
    step = ALIGNMENT_BYTES // torch.float32.itemsize
    *starts, end = accumulate((t.numel() + -t.numel() % step for t in others.values()), initial=0)

    def parts(joined: torch.Tensor) -> dict[str, torch.Tensor]:
        places = zip(starts, others.items(), strict=True)
        return {name: joined[start : start + t.numel()].view(t.shape) for start, (name, t) in places}

    def convert() -> Arrays:
        require_memory(model, end * torch.float32.itemsize)
        joined = torch.zeros(end, dtype=torch.float32)
        for name, part in parts(joined).items():
            report_progress()
            part.copy_(others[name])
        return {"weights": joined.numpy()}

    identity = [(str(file.resolve()), file.stat().st_size, file.stat().st_ctime_ns) for file in files]
    return tensors | parts(torch.from_numpy(cached(f"float32 {identity}", convert)["weights"]))


def _files(folder: Path) -> list[Path]:
    if (folder / WEIGHTS).is_file():
        return [folder / WEIGHTS]
    shards = json.loads((folder / f"{WEIGHTS}.index.json").read_bytes())["weight_map"].values()
    return [folder / Path(name).name for name in sorted(set(shards))]
