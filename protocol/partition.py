"""Split the training samples over the devices.

Every split is complete and disjoint, and a pure function of its arguments. BadInput says why a request cannot
be met; only a base station is left empty.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.components.loader import call, short
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import thaw
from protocol.experiment.sections.learning import Data
from protocol.host.progress import report_progress
from protocol.random_streams import Purpose, stream
from protocol.redraws import passes, usable_seed
from protocol.wording import count

Indices = npt.NDArray[np.int64]
Labels = npt.NDArray[np.int64 | np.float32]
Remember: TypeAlias = Callable[[str, Callable[[], str]], str]
"""Returns the result of a slow function, which another process may have stored under the same key."""
_MAX_DRAWS = 1000
_QUICK_DRAWS = 20
_FEW_DEVICES = 3
_HOPELESS_DEVICES = 40
"""If every quick draw leaves so many devices too small, another is usable with a chance of about exp(-40)."""
_HOPELESS_ALPHA = 10
"""Above it, the sizes of devices depend on each other by rounding, and that chance can be far higher."""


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
    remember: Remember = lambda _, search: search(),
) -> list[Indices]:
    """Return the sorted sample indices of each device; together they cover labels, shape (num_samples, ...).

    groups: group of each sample, counted from 0; None if the data set has none.
    num_empty: the first so many devices are servers without data.
    tell: gets a warning if a draw leaves a device too few samples, and is therefore repeated or repaired.
    remember: spares other processes a long search for Dirichlet shares.
    """
    num_devices -= num_empty
    if data.clients == "all" and groups is not None:
        num_devices = max(num_devices, len(np.unique(groups)))
    check_num_samples(len(labels), num_devices, data)
    num_moved = 0
    if data.partition in ("dirichlet", "quantity"):
        parts, is_redrawn, num_moved = _skewed(labels, num_devices, data, seed, remember)
    else:
        parts, is_redrawn = _usable_draw(
            lambda one: _drawn(labels, num_devices, data, one, groups, num_empty), seed
        )
    if tell and (is_redrawn or num_moved):
        moved = f"the largest parts give {count(num_moved, 'sample')} of {len(labels):,} to the smallest"
        repair = moved if num_moved else "it is drawn again"
        tell(f"data.partition = {short(data.partition)}: {too_few_samples(data, seed)}, so {repair}")
    return [np.arange(0)] * num_empty + [np.sort(part) for part in parts]


def too_few_samples(data: Data, seed: int) -> str:
    """Return the part of a warning that says why a partition or a test set is drawn again."""
    least = data.min_samples_per_device
    whom = f"one of data.clients = {data.clients}" if data.clients else "a device"
    return f"the draw of seed {seed} gives {whom} fewer than data.min_samples_per_device = {least} samples"


def _usable_draw[Drawn](draw: Callable[[int], Drawn], seed: int) -> tuple[Drawn, bool]:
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
        case "groups":
            parts = _by_group(groups, num_devices, data, rng)
        case _:
            parts = _own(labels, num_devices, data, seed, groups, num_empty)
    return parts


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
    """Return a clause for error messages that also advises fewer `data.clients`, if that is set."""
    return f", or lower data.clients (now {data.clients})" if data.clients not in (0, "all") else ""


def can_partition(groups: Indices, num_devices: int, data: Data, seed: int) -> bool:
    """Return whether the number of samples and the sizes of their groups allow the first draw of a seed."""
    if len(groups) < num_devices * data.min_samples_per_device:
        return False
    deal = passes(lambda one: _by_group(groups, num_devices, data, stream(one, Purpose.PARTITION)))
    return data.partition != "groups" or deal(seed)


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
        holders, key = ("devices", "devices") if data.clients in (0, "all") else ("clients", "data.clients")
        raise BadInput(
            f"data.partition = groups: {num_groups} groups are too few for {num_devices} {holders}; "
            f"lower {key}, or mix the groups with data.partition = iid"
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


def _skewed(
    labels: Labels, num_devices: int, data: Data, seed: int, remember: Remember
) -> tuple[list[Indices], bool, int]:
    """Split by Dirichlet draws; also return whether that took another seed, and how many samples were moved.

    `dirichlet` has a draw for each label (Yurochkin et al., arXiv 1905.12022), `quantity` a single one.
    Only the sizes are redrawn. The samples of each share are drawn last, uniformly at random.
    """
    pools = [np.arange(len(labels))]
    if data.partition == "dirichlet":
        pools = [np.flatnonzero(labels == label) for label in np.unique(labels)]
    shares = _DirichletShares(
        tuple(map(len, pools)), num_devices, data.dirichlet_alpha, data.min_samples_per_device
    )
    rng, is_redrawn = shares.generator(seed, remember)
    ends = shares.draw(rng)
    pieces = [np.split(rng.permutation(pool), end[:-1]) for pool, end in zip(pools, ends, strict=True)]
    parts = [np.concatenate(share) for share in zip(*pieces, strict=True)]
    return parts, is_redrawn, _top_up_(parts, data.min_samples_per_device, rng)


def _top_up_(parts: list[Indices], least: int, rng: np.random.Generator) -> int:
    """Move samples from the largest parts until each has `least`; return how many.

    A part is ordered by label, so a run of its samples keeps the receiver skewed, too.
    """
    sizes = np.array([len(part) for part in parts])
    num_missing = int(np.maximum(least - sizes, 0).sum())
    for small in np.flatnonzero(sizes < least):
        while sizes[small] < least:
            large = sizes.argmax()
            number = min(least - sizes[small], sizes[large] - least)
            moved = rng.integers(sizes[large] - number + 1) + np.arange(number)
            parts[small] = np.concatenate((parts[small], parts[large][moved]))
            parts[large] = np.delete(parts[large], moved)
            sizes[[small, large]] += number, -number
    return num_missing


@dataclass(frozen=True)
class _DirichletShares:
    """The search for shares of each pool of samples that give every device at least `least` samples."""

    pool_sizes: tuple[int, ...]
    num_devices: int
    alpha: float
    least: int

    def draw(self, rng: np.random.Generator) -> Indices:
        """Draw the end of each device's share of each pool, shape (num_pools, num_devices)."""
        shares = rng.dirichlet(np.full(self.num_devices, self.alpha), len(self.pool_sizes))
        sizes = np.array(self.pool_sizes)[:, np.newaxis]
        ends: Indices = np.rint(np.cumsum(shares, axis=1) * sizes).astype(np.int64)
        return ends

    def generator(self, seed: int, remember: Remember) -> tuple[np.random.Generator, bool]:
        """Return a generator whose next draw is usable if any is, and whether it is that of another seed."""
        rng = stream(seed, Purpose.PARTITION)
        state, fewest_small = self._best_draw(seed, _QUICK_DRAWS)
        is_redrawn = False
        if fewest_small >= _HOPELESS_DEVICES and self.alpha <= _HOPELESS_ALPHA:
            return rng, False
        if fewest_small:
            key = f"{self}, seed {seed}, NumPy {np.__version__}"
            state, is_redrawn = json.loads(remember(key, lambda: self._search(seed)))
        rng.bit_generator.state = state or rng.bit_generator.state
        return rng, is_redrawn

    def _search(self, seed: int) -> str:
        """Return as JSON the state before a usable draw, if any, and whether it needed another seed."""
        try:
            return json.dumps(_usable_draw(self._usable_state, seed), default=np.ndarray.tolist)
        except BadInput:
            return json.dumps((None, False))

    def _usable_state(self, seed: int) -> Mapping[str, Any] | None:
        state, fewest_small = self._best_draw(seed, _MAX_DRAWS)
        if not fewest_small:
            return state
        # Trying other seeds takes a hundred times as long, and is hopeless unless this one has come close.
        fault = _SmallDevice if fewest_small <= min(_FEW_DEVICES, self.num_devices // 2) else BadInput
        raise fault(f"seed {seed} has no usable draw")

    def _best_draw(self, seed: int, num_draws: int) -> tuple[Mapping[str, Any] | None, int]:
        """Return the state before the first usable draw, and the least number of too small devices."""
        rng = stream(seed, Purpose.PARTITION)
        fewest_small = self.num_devices
        for _ in range(num_draws):
            report_progress()
            state = rng.bit_generator.state
            held = np.diff(self.draw(rng), prepend=0, axis=1).sum(axis=0)
            fewest_small = min(fewest_small, int(np.count_nonzero(held < self.least)))
            if not fewest_small:
                return state, 0
        return None, fewest_small
