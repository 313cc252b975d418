"""Split the training samples over the devices.

Every split is complete and disjoint, and a pure function of its arguments. BadInput says why a request cannot
be met; only a base station is left empty.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

import numpy as np
import numpy.typing as npt

from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.sections.learning import Data
from protocol.random_streams import Purpose, stream
from protocol.redraws import passes, usable_seed

Indices = npt.NDArray[np.int64]
Labels = npt.NDArray[np.int64 | np.float32]
Drawn = TypeVar("Drawn")
_MAX_DRAWS = 1000
_FEW_DEVICES = 3


class _SmallDevice(BadInput):
    """A draw has left a device fewer samples than `data.min_samples_per_device`."""


def partition(
    labels: Labels,
    num_devices: int,
    data: Data,
    *,
    seed: int,
    groups: Indices | None = None,
    num_empty: int = 0,
    tell: Callable[[str], None] | None = None,
) -> list[Indices]:
    """Return the sorted sample indices of each device; together they cover labels, shape (num_samples, ...).

    groups: group of each sample, counted from 0; None if the data set has none.
    num_empty: the first so many devices are servers without data.
    tell: gets a warning if the first draw leaves a device too few samples, and is therefore repeated.
    """
    num_devices -= num_empty
    check_num_samples(len(labels), num_devices, data)
    parts, is_redrawn = _usable_draw(
        lambda one: _drawn(labels, num_devices, data, one, groups, num_empty), seed
    )
    if is_redrawn and tell:
        tell(f"data.partition = {short(data.partition)}: {too_few_samples(data, seed)}, so it is drawn again")
    return parts


def too_few_samples(data: Data, seed: int) -> str:
    """Return the part of a warning that says why a partition or a test set is drawn again."""
    least = data.min_samples_per_device
    whom = f"one of data.clients = {data.clients}" if data.clients else "a device"
    return f"the draw of seed {seed} gives {whom} fewer than data.min_samples_per_device = {least} samples"


def _usable_draw(draw: Callable[[int], Drawn], seed: int) -> tuple[Drawn, bool]:
    """Return a draw that gives each device enough samples, and whether it needed another seed."""
    try:
        return draw(seed), False
    except _SmallDevice:
        if (other := usable_seed(seed, passes(draw))) == seed:
            raise
    return draw(other), True


def _drawn(
    labels: Labels, num_devices: int, data: Data, seed: int, groups: Indices | None, num_empty: int
) -> list[Indices]:
    """Return the partition that a seed draws; `num_devices` leaves out the servers without data."""
    rng = stream(seed, Purpose.PARTITION)
    match data.partition:
        case "iid":
            parts = np.array_split(rng.permutation(len(labels)), num_devices)
        case "shards":
            parts = _shards(labels, num_devices, data, rng)
        case "dirichlet":  # one draw per label (Hsu et al., arXiv 1909.06335)
            by_label = [np.flatnonzero(labels == label) for label in np.unique(labels)]
            parts = _divide(by_label, num_devices, data, rng)
        case "quantity":  # one draw for all samples: unequal amounts, equal label mix
            parts = _divide([np.arange(len(labels))], num_devices, data, rng)
        case "groups":
            parts = _by_group(groups, num_devices, data, rng)
        case _:
            parts = _own(labels, num_devices, data, seed, groups, num_empty)
    return [np.arange(0)] * num_empty + [np.sort(part) for part in parts]


def check_num_samples(num_samples: int, num_devices: int, data: Data) -> None:
    """Raise BadInput if there are too few samples for the devices, whatever the labels are."""
    where = f"data.clients = {data.clients}" if data.clients else "data"
    if num_samples < num_devices * data.min_samples_per_device:
        raise BadInput(
            f"{where}: {num_samples} training samples cannot give {num_devices} {data.holder}s "
            f"{data.min_samples_per_device} each (data.min_samples_per_device); at most "
            f"{num_samples // data.min_samples_per_device} {data.holder}s fit"
        )
    num_shards = num_devices * data.shards_per_device
    if data.partition == "shards" and (
        num_samples < num_shards
        or num_samples // num_shards * data.shards_per_device < data.min_samples_per_device
    ):
        raise BadInput(
            f"data.shards_per_device = {data.shards_per_device}: {num_samples} training samples are too few "
            f"for {num_shards} shards and {data.min_samples_per_device} samples per {data.holder}; "
            f"lower it{_or_clients(data)}"
        )


def _or_clients(data: Data) -> str:
    """Return the end of an advice to lower a setting."""
    return f", or data.clients = {data.clients}" if data.clients else ""


def can_partition(groups: Indices, num_devices: int, data: Data, seed: int) -> bool:
    """Return whether the number of samples and the sizes of their groups allow the first draw of a seed."""
    if len(groups) < num_devices * data.min_samples_per_device:
        return False
    deal = passes(lambda one: _by_group(groups, num_devices, data, stream(one, Purpose.PARTITION)))
    return data.partition != "groups" or deal(seed)


def check_split(num_samples: int | None, num_devices: int, data: Data, *, seed: int) -> None:
    """Raise BadInput if no split gives every device enough samples, as far as it depends on no label."""
    if num_samples is None:
        return
    check_num_samples(num_samples, num_devices, data)
    if data.partition == "quantity":
        rows = [np.arange(num_samples)]
        _usable_draw(lambda one: _share_ends(rows, num_devices, data, stream(one, Purpose.PARTITION)), seed)


def _shards(labels: Labels, num_devices: int, data: Data, rng: np.random.Generator) -> list[Indices]:
    """Sort by label, cut into equal shards, assign shards at random (McMahan et al., AISTATS 2017)."""
    # Shuffle before the stable sort, so that the samples of a label are spread over its shards at random.
    order = rng.permutation(len(labels))
    order = order[np.argsort(labels[order], kind="stable")]
    num_shards = num_devices * data.shards_per_device
    shards = np.array_split(order, num_shards)
    dealt = rng.permutation(num_shards).reshape(num_devices, data.shards_per_device)
    return [np.concatenate([shards[k] for k in row]) for row in dealt]


def _by_group(
    groups: Indices | None, num_devices: int, data: Data, rng: np.random.Generator
) -> list[Indices]:
    """Give whole groups to devices, in random order, each to the device with the fewest samples so far.

    With as many groups as devices, device i has group i.
    """
    if groups is None:
        raise BadInput(
            "data.partition = groups: the data set has no groups; give hearsay.Dataset its `groups`"
        )
    sizes = np.bincount(groups)
    num_groups = np.count_nonzero(sizes)
    if num_groups < num_devices:
        raise BadInput(
            f"data.partition = groups: {num_groups} groups are too few for "
            f"{num_devices} {data.holder}s; lower {'data.clients' if data.clients else 'devices'}"
        )
    order = np.arange(len(sizes)) if num_groups == num_devices else rng.permutation(len(sizes))
    owner, held = np.zeros(len(sizes), dtype=np.int64), np.zeros(num_devices, dtype=np.int64)
    for group in order:
        owner[group] = held.argmin()
        held[owner[group]] += sizes[group]
    if held.min() < data.min_samples_per_device:
        raise _SmallDevice(
            f"data.min_samples_per_device = {data.min_samples_per_device}: by groups, a {data.holder} has "
            f"only {held.min()} samples; lower it{_or_clients(data)}"
        )
    return np.split(np.argsort(owner[groups], kind="stable"), np.cumsum(held)[:-1])


def _own(
    labels: Labels, num_devices: int, data: Data, seed: int, groups: Indices | None, num_empty: int
) -> list[Indices]:
    """Call the user's function, and check its split: no sample twice, no device without enough samples."""

    def split(number: int) -> list[Indices]:
        given = {"labels": labels, "num_devices": number, "seed": seed, "groups": groups}
        found = call("data.partition", data.partition, given, thaw(data.options))
        if isinstance(found, Mapping) and found.keys() == set(range(len(found))):
            found = [found[device] for device in range(len(found))]
        if isinstance(found, Mapping) or not isinstance(found, Iterable) or getattr(found, "ndim", 1) == 0:
            return []
        return [np.asarray(sorted(part) if isinstance(part, set) else part) for part in found]

    where = f"data.partition = {short(data.partition)}"
    arrays = split(num_devices)
    leaves_out_servers = num_empty and arrays and not any(part.size for part in arrays[:num_empty])
    if leaves_out_servers:
        arrays = split(num_empty + num_devices)[num_empty:]
    are_indices = all(part.ndim == 1 and (part.dtype.kind in "iu" or not len(part)) for part in arrays)
    if len(arrays) != num_devices or not are_indices:
        each = "of data.clients" if data.clients else "client" if num_empty else "device"
        raise BadInput(f"{where}: must return a list of {num_devices} arrays of indices, one for each {each}")
    parts = [part.astype(np.int64) for part in arrays]
    every = np.concatenate(parts)
    if len(every) and not 0 <= every.min() <= every.max() < len(labels):
        raise BadInput(f"{where}: returns an index outside of 0 to {len(labels) - 1}")
    if len(np.unique(every)) < len(every):
        raise BadInput(f"{where}: assigns a sample to two {data.holder}s; assign each sample at most once")
    least = min(map(len, parts))
    if least < data.min_samples_per_device:
        hint = "; for a device without data, set aggregation.server_trains = false or aggregation.relays"
        if data.clients:
            hint = f"; lower it{_or_clients(data)}"
        elif num_empty or len(parts[0]):
            hint = ""
        raise _SmallDevice(
            f"{where}: gives a {data.holder} {least} samples, below data.min_samples_per_device = "
            f"{data.min_samples_per_device}{hint}"
        )
    return parts


def _divide(groups: list[Indices], num_devices: int, data: Data, rng: np.random.Generator) -> list[Indices]:
    """Split each group over the devices by a Dirichlet draw, redrawn until every device has enough samples.

    Only the sizes are redrawn. The samples of each share are drawn last, uniformly at random.
    """
    ends = _share_ends(groups, num_devices, data, rng)
    shuffled = [rng.permutation(group) for group in groups]
    pieces = [np.split(group, end[:-1]) for group, end in zip(shuffled, ends, strict=True)]
    return [np.concatenate(share) for share in zip(*pieces, strict=True)]


def _share_ends(groups: list[Indices], num_devices: int, data: Data, rng: np.random.Generator) -> Indices:
    """Draw the end of each device's share of each group, shape (num_groups, num_devices)."""
    sizes = np.array([len(group) for group in groups])[:, np.newaxis]
    best = 0
    fewest_small = num_devices
    for _ in range(_MAX_DRAWS):
        shares = rng.dirichlet(np.full(num_devices, data.dirichlet_alpha), len(groups))
        ends: Indices = np.rint(np.cumsum(shares, axis=1) * sizes).astype(np.int64)
        held = np.diff(ends, prepend=0, axis=1).sum(axis=0)
        num_small = int(np.count_nonzero(held < data.min_samples_per_device))
        if not num_small:
            return ends
        best = max(best, int(held.min()))
        fewest_small = min(fewest_small, num_small)
    # Trying other seeds takes a hundred times as long, and is hopeless unless this one has come close.
    fault = _SmallDevice if fewest_small <= min(_FEW_DEVICES, num_devices // 2) else BadInput
    raise fault(
        f"data.dirichlet_alpha = {data.dirichlet_alpha:g}: in {_MAX_DRAWS} draws over {num_devices} devices "
        f"the smallest partition never exceeded {best} samples; raise it, or lower "
        f"data.min_samples_per_device (now {data.min_samples_per_device})"
    )
