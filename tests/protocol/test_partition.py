"""Data partitions: each sample on exactly one device, with the requested skew, or an error."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.partition import partition

fixed = settings(derandomize=True, deadline=None)

KINDS = ("iid", "dirichlet", "shards", "quantity")
LABELS = np.random.default_rng(1).integers(0, 10, size=1438)

data = st.builds(
    Data,
    partition=st.sampled_from(KINDS),
    dirichlet_alpha=st.floats(0.05, 100),
    shards_per_device=st.integers(1, 4),
    min_samples_per_device=st.integers(1, 20),
)
all_labels = st.builds(
    lambda seed, num_samples, num_classes: np.random.default_rng(seed).integers(0, num_classes, num_samples),
    st.integers(0, 2**32),
    st.integers(1, 600),
    st.integers(1, 12),
)


def label_skew(parts, labels):
    """Return the mean total variation distance between a device's label shares and those of all samples."""
    everywhere = np.bincount(labels, minlength=10) / len(labels)
    shares = [np.bincount(labels[part], minlength=10) / len(part) for part in parts]
    return np.mean([np.abs(share - everywhere).sum() / 2 for share in shares])


@fixed
@given(all_labels, st.integers(1, 20), data, st.integers(0, 2**63 - 1))
def test_partition_invariants(labels, num_devices, data, seed):
    try:
        parts, refusal = partition(labels, num_devices, data, seed=seed), ""
    except BadInput as error:
        parts, refusal = [], str(error)
    if not parts:
        assert refusal.startswith("data")
        if len(labels) >= num_devices * data.min_samples_per_device:
            assert data.partition in ("shards", "groups")  # the others can always split enough samples
        return
    assert len(parts) == num_devices
    assert np.sort(np.concatenate(parts)).tolist() == list(range(len(labels)))
    assert min(len(part) for part in parts) >= data.min_samples_per_device
    assert all(np.all(np.diff(part) > 0) for part in parts)
    again = partition(labels, num_devices, data, seed=seed)
    assert [part.tolist() for part in again] == [part.tolist() for part in parts]


@pytest.mark.parametrize("kind", KINDS)
def test_seed_changes_the_partition(kind):
    one, two = (partition(LABELS, 8, Data(partition=kind), seed=seed) for seed in (1, 2))
    assert [part.tolist() for part in one] != [part.tolist() for part in two]


def test_iid():
    parts = partition(LABELS, 8, Data(partition="iid"), seed=1)
    assert {len(part) for part in parts} <= {1438 // 8, 1438 // 8 + 1}
    assert label_skew(parts, LABELS) < 0.15


@pytest.mark.parametrize("kind", ["dirichlet", "quantity"])
def test_skew_by_alpha(kind):
    """Each reduction of alpha clearly raises the skew of labels, or of sizes, averaged over seeds."""
    alphas, seeds = (100.0, 10.0, 1.0, 0.3, 0.1), range(20)

    def skew(alpha):
        split = Data(partition=kind, dirichlet_alpha=alpha, min_samples_per_device=1)
        splits = [partition(LABELS, 6, split, seed=seed) for seed in seeds]
        if kind == "dirichlet":
            return np.mean([label_skew(parts, LABELS) for parts in splits])
        return np.mean([np.std([len(part) for part in parts]) / (1438 / 6) for parts in splits])

    skews = [skew(alpha) for alpha in alphas]
    assert skews[0] < 0.15
    assert np.all(np.diff(skews) > 0.02)


def test_dirichlet_moments():
    """Var[share] = (1/n)(1 - 1/n) / (n alpha + 1) for n devices, estimated from 400 independent labels."""
    num_devices, alpha, per_label = 5, 0.7, 200
    labels = np.repeat(np.arange(400), per_label)
    parts = partition(labels, num_devices, Data(partition="dirichlet", dirichlet_alpha=alpha), seed=3)
    shares = np.array([np.bincount(labels[part], minlength=400) for part in parts]) / per_label
    variance = (1 / num_devices) * (1 - 1 / num_devices) / (num_devices * alpha + 1)
    assert shares.mean() == pytest.approx(1 / num_devices)
    assert shares.var() == pytest.approx(variance, rel=0.1)


def test_quantity_skew():
    split = Data(partition="quantity", dirichlet_alpha=1.0, min_samples_per_device=60)
    parts = partition(LABELS, 6, split, seed=1)
    assert max(len(part) for part in parts) > 2 * min(len(part) for part in parts)
    assert label_skew(parts, LABELS) < 0.15


@pytest.mark.parametrize("shards_per_device", [1, 2])
def test_shards(shards_per_device):
    labels = np.random.default_rng(1).permutation(np.repeat(np.arange(10), 100))
    split = Data(partition="shards", shards_per_device=shards_per_device)
    parts = partition(labels, 10, split, seed=1)
    # A shard of 100 or 50 samples cut from 10 sorted runs of 100 lies within one label.
    assert all(len(np.unique(labels[part])) <= shards_per_device for part in parts)
    assert {len(part) for part in parts} == {100}
    dealt = [partition(labels, 10, split, seed=seed)[0] for seed in range(5)]
    assert len({tuple(np.unique(labels[part])) for part in dealt}) > 1


@pytest.mark.parametrize("kind", KINDS)
def test_samples_of_a_label_are_shuffled(kind):
    """With a single label, each share must extend over the whole file instead of one section."""
    parts = partition(np.zeros(1000, dtype=np.int64), 5, Data(partition=kind, dirichlet_alpha=5), seed=1)
    assert min(part[-1] - part[0] for part in parts) > 800


def test_min_samples_per_device():
    loose = Data(partition="dirichlet", dirichlet_alpha=0.1, min_samples_per_device=1)
    strict = Data(partition="dirichlet", dirichlet_alpha=0.1, min_samples_per_device=60)
    smallest = [
        [min(map(len, partition(LABELS, 8, split, seed=seed))) for seed in range(10)]
        for split in (loose, strict)
    ]
    assert min(smallest[0]) < 60 <= min(smallest[1])


@pytest.mark.parametrize("kind", KINDS)
def test_too_many_devices(kind):
    with pytest.raises(BadInput, match=r"^data: 1438 training samples .* 200 devices 8 each .* at most 179 "):
        partition(LABELS, 200, Data(partition=kind), seed=1)


def test_too_many_shards():
    split = Data(partition="shards", shards_per_device=1000)
    with pytest.raises(
        BadInput, match=r"^data\.shards_per_device = 1000: 1438 training samples are too few for 8000"
    ):
        partition(LABELS, 8, split, seed=1)


@pytest.mark.parametrize("kind", ["dirichlet", "quantity"])
def test_many_skewed_clients_are_filled_from_the_largest(kind):
    labels, lines = np.arange(50_000) % 10, []
    data = Data(partition=kind, dirichlet_alpha=0.1)
    parts = partition(labels, 1001, data, seed=1, num_empty=1, tell=lines.append)[1:]
    assert np.sort(np.concatenate(parts)).tolist() == list(range(50_000))
    # Without a minimum, the first draw is kept.
    drawn = partition(labels, 1000, data.model_copy(update={"min_samples_per_device": 0}), seed=1)
    gained = [len(np.setdiff1d(part, before)) for part, before in zip(parts, drawn, strict=True)]
    assert gained == [max(8 - len(before), 0) for before in drawn]
    [line] = lines
    assert f"the largest parts give {sum(gained):,} samples of 50,000 to the smallest" in line
    gave = np.array([len(part) < len(before) for part, before in zip(parts, drawn, strict=True)])
    sizes = np.array([len(before) for before in drawn])
    assert sizes[gave].min() >= sizes[~gave].max()
    if kind == "dirichlet":
        filled = [part for part, number in zip(parts, gained, strict=True) if number]
        assert label_skew(filled, labels) > 0.9 * label_skew([part for part in drawn if len(part)], labels)


def test_a_repair_can_use_every_sample():
    parts = partition(np.arange(800) % 3, 100, Data(partition="dirichlet", dirichlet_alpha=0.01), seed=1)
    assert {len(part) for part in parts} == {8}


def blocks(num_devices, form):
    rows = np.arange(256).reshape(num_devices, -1)
    forms = {
        "array": rows,
        "tensor": torch.from_numpy(rows),
        "generator": iter(rows),
        "dict of sets": {device: set(rows[device]) for device in reversed(range(num_devices))},
    }
    return forms.get(form)


def split_in_form(form):
    data = Data(partition=f"{__name__}:blocks", options={"form": form})
    return partition(np.zeros(256, dtype=int), 5, data, seed=0, num_empty=1)


@pytest.mark.parametrize("form", ["array", "tensor", "generator", "dict of sets"])
def test_a_custom_partition_may_be_any_collection(form):
    server, *clients = split_in_form(form)
    assert not len(server)
    np.testing.assert_equal(np.stack(clients), np.arange(256).reshape(4, -1))


def test_a_wrong_result_is_not_taken_for_an_empty_server():
    with pytest.raises(BadInput, match="must return a list of 4 arrays"):
        split_in_form("nothing")
