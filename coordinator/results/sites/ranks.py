"""Joins the reports and the models of the ranks of one device."""

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
from pydantic import BaseModel
from safetensors import SafetensorError, safe_open
from safetensors.numpy import save_file

from protocol.errors import BadInput
from protocol.wire.messages.from_device import Report

_NOT_SUMMED = ("attempts", "missing", "stale_rounds", "route", "round_trip_wall_s")


def join_reports(reports: Sequence[Report]) -> Report:
    """Return a device's report: its ranks share one radio and one processor, so their costs add up."""
    losses = [one.loss for one in reports if one.loss is not None]
    metrics = _by_key([one.metrics for one in reports])
    return reports[0].model_copy(
        update={
            "loss": sum(losses) / len(losses) if losses else None,
            "metrics": {name: sum(values) / len(values) for name, values in metrics.items()},
            "bytes_sent": sum(one.bytes_sent for one in reports),
            "values_out_of_range": sum(one.values_out_of_range for one in reports),
            "cost": _total([one.cost for one in reports]),
            "links": {n: _total(parts) for n, parts in _by_key([one.links for one in reports]).items()},
            "traffic": {n: _total(parts) for n, parts in _by_key([one.traffic for one in reports]).items()},
            "finite": all(one.finite for one in reports),
            "mixing_has_effect": any(one.mixing_has_effect for one in reports),
            "warnings": tuple(dict.fromkeys(line for one in reports for line in one.warnings)),
        }
    )


def _by_key(tables: Sequence[Mapping[Any, Any]]) -> dict[Any, list[Any]]:
    return {key: [one[key] for one in tables if key in one] for table in tables for key in table}


def _total[Costs: BaseModel](parts: Sequence[Costs]) -> Costs:
    fields = _by_key([dict(one) for one in parts])
    return parts[0].model_copy(
        update={k: sum(values) for k, values in fields.items() if k not in _NOT_SUMMED and None not in values}
    )


def join_samples(samples: Sequence[bytes], sizes: Sequence[int], num_values: int) -> bytes:
    """Return a consensus sample of so many values, to which each rank contributes by the size of its part."""
    if not all(samples):
        return b""
    counts = np.diff(np.cumsum([0, *sizes]) * num_values // sum(sizes))
    parts = zip((np.frombuffer(one, "<f4") for one in samples), counts, strict=True)
    return b"".join(part[np.linspace(0, len(part) - 1, count, dtype=int)].tobytes() for part, count in parts)


def join_shards(files: Sequence[Path], shard_dims: Mapping[str, int], out: Path) -> None:
    """Write the whole model; tensors that are not sharded are those of the first rank. Raises BadInput."""
    try:
        with ExitStack() as stack:
            ranks = [stack.enter_context(safe_open(file, framework="np")) for file in files]
            tensors = {name: ranks[0].get_tensor(name) for name in set(ranks[0].keys()) - shard_dims.keys()}
            for name in set(shard_dims).intersection(*(one.keys() for one in ranks)):
                tensors[name] = np.concatenate([one.get_tensor(name) for one in ranks], shard_dims[name])
            save_file(tensors, out, ranks[0].metadata())
    except (SafetensorError, ValueError) as error:
        raise BadInput(
            f"{files[0]}: cannot be joined with its other shards ({error}); copy them again"
        ) from error
