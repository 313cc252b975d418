"""Image data sets: file formats, checksums, errors, and the shared cache."""

import gzip
import os
import struct
import sys
import tracemalloc
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from safetensors.numpy import load_file

import node.workloads.images.files
import node.workloads.images.store
from node.workloads.images.arrays import assemble
from node.workloads.images.catalogue import CIFAR10, FASHION_MNIST
from node.workloads.images.cifar import RECORD_BYTES, parse_records
from node.workloads.images.files import data_folder, find, missing, read
from node.workloads.images.idx import parse_idx
from node.workloads.images.store import cached_parts, open_images, unpack
from protocol.errors import BadInput
from protocol.host.extras import needs
from protocol.host.storage.cache import cache_folder
from tests.support.image_files import (
    PACKED,
    archive,
    digest,
    idx,
    packed,
    pickled,
    records,
    small_cifar,
    small_fashion,
    write_split,
)

fixed = settings(derandomize=True, deadline=None)
FASHION, FASHION_CONTENTS = small_fashion()
CIFAR, CIFAR_CONTENTS = small_cifar()


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Return an empty data folder, with an empty cache beside it."""
    monkeypatch.setenv("HEARSAY_DATA", str(tmp_path / "data"))
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def put(folder, contents, *, suffix=""):
    folder.mkdir(parents=True, exist_ok=True)
    for name, data in contents.items():
        (folder / (name + suffix)).write_bytes(PACKED[suffix](data))


# Formats


def test_parse_idx():
    """The first header is written by hand, not by a function of these tests."""
    data = bytes([0, 0, 8, 2, 0, 0, 0, 2, 0, 0, 0, 3]) + bytes(range(6))
    assert parse_idx(data, num_dimensions=2).tolist() == [[0, 1, 2], [3, 4, 5]]
    array = np.random.default_rng(0).integers(0, 256, (7, 4, 3), np.uint8)
    assert np.array_equal(parse_idx(idx(array), num_dimensions=3), array)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        idx(np.zeros((2, 3), np.uint8))[:11],
        b"\1" + idx(np.zeros((2, 3), np.uint8))[1:],
        bytes([0, 0, 9, 2]) + idx(np.zeros((2, 3), np.uint8))[4:],
        idx(np.zeros((2, 3, 1), np.uint8)),
        idx(np.zeros((2, 3), np.uint8)) + b"\0",
        idx(np.zeros((2, 3), np.uint8))[:-1],
        packed(idx(np.zeros((2, 3), np.uint8))),
    ],
    ids=["empty", "half a header", "magic", "type", "dimensions", "too long", "too short", "packed"],
)
def test_invalid_idx(data):
    with pytest.raises(ValueError, match="header"):
        parse_idx(data, num_dimensions=2)


@fixed
@given(
    st.lists(st.integers(0, 2**32 - 1) | st.integers(0, 4), min_size=1, max_size=4),
    st.binary(max_size=64),
    st.integers(1, 4),
)
def test_idx_of_arbitrary_sizes(sizes, body, num_dimensions):
    """The array has the sizes and all bytes of the file, or the file is refused."""
    data = bytes([0, 0, 8, len(sizes)]) + struct.pack(f">{len(sizes)}I", *sizes) + body
    try:
        array = parse_idx(data, num_dimensions=num_dimensions)
    except ValueError:
        assert num_dimensions != len(sizes) or np.prod(np.array(sizes, dtype=object)) != len(body) or not body
    else:
        assert array.shape == tuple(sizes)
        assert array.tobytes() == body


@fixed
@given(st.binary(max_size=64))
def test_idx_of_arbitrary_bytes(data):
    with suppress(ValueError):
        assert parse_idx(data, num_dimensions=1).tobytes() == data[8:]


def test_parse_records():
    data = bytes([7, *[1] * 1024, *[2] * 1024, *[3] * 1024, 9, *range(256), *[0] * (3072 - 256)])
    pixels, labels = parse_records(data)
    assert labels.tolist() == [7, 9]
    assert [np.unique(plane).tolist() for plane in pixels[0]] == [[1], [2], [3]]
    assert pixels[1, 0, 1, 2] == 32 + 2  # row by row


@pytest.mark.parametrize("num_bytes", [0, 1, RECORD_BYTES - 1, RECORD_BYTES + 1, 2 * RECORD_BYTES - 1])
def test_incomplete_record(num_bytes):
    with pytest.raises(ValueError, match="not a whole number of records"):
        parse_records(bytes(num_bytes))


# Files


@pytest.mark.parametrize("suffix", PACKED)
@pytest.mark.parametrize("place", [".", "fashion-mnist"])
def test_idx_files_by_folder_and_compression(folder, suffix, place):
    put(folder / place, FASHION_CONTENTS, suffix=suffix)
    files = find(FASHION, folder)
    assert not missing(FASHION, files)
    assert read(FASHION, files) == FASHION_CONTENTS


@pytest.mark.parametrize("suffix", PACKED)
@pytest.mark.parametrize("place", [".", "cifar-10", "cifar-10-batches-bin", "cifar-10/cifar-10-batches-bin"])
def test_batches_by_folder_and_compression(folder, suffix, place):
    put(folder / place, CIFAR_CONTENTS, suffix=suffix)
    assert read(CIFAR, find(CIFAR, folder)) == CIFAR_CONTENTS


@pytest.mark.parametrize("place", [".", "cifar-10"])
def test_archive_takes_precedence(folder, place):
    put(folder, {name: bytes(len(data)) for name, data in CIFAR_CONTENTS.items()})
    put(folder / place, {CIFAR.archive: archive(CIFAR_CONTENTS)})
    assert read(CIFAR, find(CIFAR, folder)) == CIFAR_CONTENTS


def test_parts_in_several_folders(folder):
    names = list(FASHION_CONTENTS)
    put(folder, {name: FASHION_CONTENTS[name] for name in names[:1]}, suffix=".xz")
    put(folder / "fashion-mnist", {name: FASHION_CONTENTS[name] for name in names[1:]}, suffix=".gz")
    assert read(FASHION, find(FASHION, folder)) == FASHION_CONTENTS


@pytest.mark.parametrize(
    ("image_set", "there", "absent"),
    [
        (FASHION, [], [part.name for part in FASHION.parts]),
        (
            FASHION,
            ["train-images-idx3-ubyte", "t10k-images-idx3-ubyte"],
            ["train-labels-idx1-ubyte", "t10k-labels-idx1-ubyte"],
        ),
        (CIFAR, [], [part.name for part in CIFAR.parts]),
        (CIFAR, ["data_batch_4.bin", "test_batch.bin"], []),
        (CIFAR, ["data_batch_4.bin"], ["test_batch.bin"]),
        (CIFAR, ["test_batch.bin"], [part.name for part in CIFAR.train]),
    ],
)
def test_missing_parts(image_set, there, absent):
    assert missing(image_set, {name: Path(name) for name in there}) == absent


def refused(image_set, folder):
    with pytest.raises(BadInput) as error:
        read(image_set, find(image_set, folder))
    assert "\n" not in str(error.value)
    return str(error.value)


def test_wrong_checksum(folder):
    contents = dict(FASHION_CONTENTS)
    name = "t10k-images-idx3-ubyte"
    contents[name] = contents[name][:-1] + bytes([contents[name][-1] ^ 1])
    put(folder, contents, suffix=".gz")
    assert refused(FASHION, folder) == (
        f"{folder / name}.gz: wrong checksum, MD5 {digest(contents[name])} instead of "
        f"{digest(FASHION_CONTENTS[name])}; download it again"
    )


def test_archive_with_wrong_checksum(folder):
    (folder / CIFAR.archive).write_bytes(archive(CIFAR_CONTENTS | {"test_batch.bin": records(6, 99)}))
    assert refused(CIFAR, folder).startswith(f"{folder / CIFAR.archive}: wrong checksum, MD5 ")


def test_archive_without_part(folder):
    data = archive({name: CIFAR_CONTENTS[name] for name in list(CIFAR_CONTENTS)[1:]})
    (folder / CIFAR.archive).write_bytes(data)
    other = replace(CIFAR, downloads={CIFAR.archive: digest(data)})
    assert "does not contain data_batch_1.bin" in refused(other, folder)


@pytest.mark.parametrize(
    ("name", "suffix"),
    [*zip(["data_batch_1.bin", "data_batch_3.bin", "test_batch.bin"], PACKED, strict=True)],
)
def test_file_too_long(folder, name, suffix):
    """Unpacking stops one byte after the expected size."""
    put(folder, CIFAR_CONTENTS | {name: CIFAR_CONTENTS[name] + bytes(20_000_000)}, suffix=suffix)
    tracemalloc.start()
    line = refused(CIFAR, folder)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < 12_000_000  # of which the window of xz takes 8
    assert line == (
        f"{folder / name}{suffix}: more than the {6 * RECORD_BYTES:,} bytes of {name}; download it again"
    )


@pytest.mark.parametrize("name", ["data_batch_1.bin", "data_batch_3.bin"])
def test_truncated_batch(folder, name):
    put(folder, CIFAR_CONTENTS | {name: CIFAR_CONTENTS[name][:-RECORD_BYTES]})
    assert refused(CIFAR, folder) == (
        f"{folder / name}: {5 * RECORD_BYTES:,} bytes, not the {6 * RECORD_BYTES:,} bytes of {name}; "
        f"download it again"
    )


@pytest.mark.parametrize("suffix", [".gz", ".xz"])
@pytest.mark.parametrize("damage", [lambda data: data[:-9], lambda data: b"no archive" + data, lambda _: b""])
def test_damaged_compressed_file(folder, suffix, damage):
    put(folder, FASHION_CONTENTS, suffix=suffix)
    file = folder / f"train-labels-idx1-ubyte{suffix}"
    file.write_bytes(damage(file.read_bytes()))
    line = refused(FASHION, folder)
    assert line.startswith(f"{file}: ")
    assert line.endswith("; download it again")


def test_invalid_archive(folder):
    (folder / CIFAR.archive).write_bytes(b"not a tar")
    other = replace(CIFAR, downloads={CIFAR.archive: digest(b"not a tar")})
    assert refused(other, folder).startswith(f"{folder / CIFAR.archive}: cannot be read (")


def test_data_and_cache_folders(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    assert cache_folder() == tmp_path / ".cache" / "hearsay"
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "xdg"))
    monkeypatch.delenv("HEARSAY_CACHE", raising=False)
    monkeypatch.delenv("HEARSAY_DATA", raising=False)
    assert data_folder() == cache_folder() == tmp_path / "xdg" / "hearsay"
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "own"))
    assert data_folder() == cache_folder() == tmp_path / "own"
    monkeypatch.setenv("HEARSAY_DATA", "~/data")
    with pytest.raises(BadInput, match=rf"^HEARSAY_DATA = {tmp_path}/data: there is no such folder"):
        data_folder()
    (tmp_path / "data").mkdir()
    assert (data_folder(), cache_folder()) == (tmp_path / "data", tmp_path / "own")


def test_cache_without_home(monkeypatch, tmp_path):
    """A container may run with a user id that has no account."""
    for name in ("HOME", "XDG_CACHE_HOME", "HEARSAY_CACHE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    assert cache_folder() == tmp_path / f"hearsay-{os.getuid()}"


@pytest.mark.parametrize("place", ["FashionMNIST/raw", "raw", "."])
def test_torchvision_files(folder, place):
    put(folder / place, FASHION_CONTENTS)
    assert read(FASHION, find(FASHION, folder)) == FASHION_CONTENTS


@pytest.mark.parametrize("place", ["cifar-10-batches-py", "."])
def test_torchvision_pickles(folder, place):
    put(folder / place, {name[:-4]: pickled(data) for name, data in CIFAR_CONTENTS.items()})
    assert read(CIFAR, find(CIFAR, folder)) == CIFAR_CONTENTS
    (folder / place / "data_batch_2").write_bytes(pickled(CIFAR_CONTENTS["data_batch_1.bin"]))
    assert "data_batch_2: wrong checksum" in refused(CIFAR, folder)


@pytest.mark.parametrize(
    "name",
    [
        "hub/datasets--owner--{}/snapshots/0a1b/plain_text/{split}-00000-of-00001.parquet",
        "datasets/owner___{}/plain_text/0.0.0/0a1b/{}-{split}.arrow",
        "{}/{split}/data-00000-of-00001.arrow",
    ],
    ids=["huggingface_hub", "datasets", "save_to_disk"],
)
def test_hugging_face_files(folder, name):
    for image_set, contents in ((FASHION, FASHION_CONTENTS), (CIFAR, CIFAR_CONTENTS)):
        wanted = assemble(image_set, contents)
        test_x = assemble(replace(image_set, train=image_set.test), contents).train_x
        for split, x, y in (("train", wanted.train_x, wanted.train_y), ("test", test_x, wanted.test_y)):
            pixels = x.transpose(0, 2, 3, 1) if x.shape[1] == 3 else x[:, 0]
            write_split(folder / name.format(*[image_set.name] * 2, split=split), pixels, y)
        assert read(image_set, find(image_set, folder)) == contents


SPLITS = {"train-00000-of-00001.parquet": b"", "test-00000-of-00001.parquet": b""}


@pytest.mark.parametrize(
    "other",
    [
        "hub/datasets--uoft-cs--cifar100",
        "datasets/a___cifar10-lt",
        "CIFAR-100",
        "cifar10.1",
        "cifar10-study/cifar100",
    ],
)
def test_sets_with_similar_names_are_not_taken(folder, other):
    put(folder / other, SPLITS)
    assert find(CIFAR, folder) == {}
    for better in ("my_cifar10_2024", "hub/datasets--uoft-cs--cifar10"):
        put(folder / better, SPLITS)
        assert {file.parent for file in find(CIFAR, folder).values()} == {folder / better}


def test_hugging_face_files_without_pyarrow(folder, monkeypatch):
    put(folder / "cifar10", {"train-00000-of-00001.parquet": b"", "test-00000-of-00001.parquet": b""})
    assert "train-00000-of-00001.parquet: cannot be read" in refused(CIFAR, folder)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    assert refused(CIFAR, folder).endswith(needs("pyarrow", "parquet"))


def test_unreadable_folder(folder):
    folder.chmod(0)
    user = os.geteuid()
    os.seteuid(user or 65534)  # root may read any folder
    try:
        with pytest.raises(BadInput, match=r"/fashion-mnist/.+: cannot be read \(Permission denied\)"):
            find(FASHION, folder)
    finally:
        os.seteuid(user)


# Arrays


def test_assemble_idx():
    images = assemble(FASHION, FASHION_CONTENTS)
    assert images.train_x.tobytes() == FASHION_CONTENTS["train-images-idx3-ubyte"][16:]
    assert images.train_y.tolist() == list(FASHION_CONTENTS["train-labels-idx1-ubyte"][8:])
    assert images.test_y.tolist() == list(FASHION_CONTENTS["t10k-labels-idx1-ubyte"][8:])
    assert (images.train_x.dtype, images.train_x.shape) == (np.uint8, (30, 1, 5, 5))
    assert (images.test_x.dtype, images.test_x.shape) == (np.float32, (10, 1, 5, 5))
    pixels = np.frombuffer(FASHION_CONTENTS["t10k-images-idx3-ubyte"][16:], np.uint8).astype(float)
    np.testing.assert_allclose(images.test_x.ravel(), (pixels / 255 - 0.2860) / 0.3530, rtol=1e-5, atol=1e-6)
    assert images.found == "complete"


def test_normalisation_by_channel():
    pixels = np.full((2, 3, 32, 32), 51, np.uint8)
    x = CIFAR10.normalise(pixels)
    for channel, (mean, std) in enumerate(zip(CIFAR10.mean, CIFAR10.std, strict=True)):
        np.testing.assert_allclose(x[:, channel], (0.2 - mean) / std, rtol=1e-5)


def test_assemble_incomplete_batches():
    contents = {
        "data_batch_2.bin": CIFAR_CONTENTS["data_batch_2.bin"],
        "data_batch_5.bin": CIFAR_CONTENTS["data_batch_5.bin"],
        "test_batch.bin": CIFAR_CONTENTS["test_batch.bin"][: 2 * RECORD_BYTES],
    }
    images = assemble(CIFAR, contents)
    assert (len(images.train_y), len(images.test_y)) == (12, 2)
    assert images.train_x[6].tobytes() == CIFAR_CONTENTS["data_batch_5.bin"][1:RECORD_BYTES]
    assert images.found == (
        "data_batch_2.bin, data_batch_5.bin, only the first 2 records of test_batch.bin; "
        "not data_batch_1.bin, data_batch_3.bin, data_batch_4.bin"
    )


@pytest.mark.parametrize(
    ("name", "data", "expected"),
    [
        ("train-images-idx3-ubyte", idx(np.zeros((30, 5, 4), np.uint8)), "images of shape (1, 5, 4)"),
        ("train-images-idx3-ubyte", idx(np.zeros((29, 5, 5), np.uint8)), "29 images"),
        ("train-labels-idx1-ubyte", idx(np.zeros((29,), np.uint8)), "29 labels"),
        ("train-labels-idx1-ubyte", idx(np.full((30,), 10, np.uint8)), "label 10"),
        ("t10k-labels-idx1-ubyte", b"\0\0\10", "no idx header"),
    ],
)
def test_inconsistent_files(name, data, expected):
    with pytest.raises(BadInput) as error:
        assemble(FASHION, FASHION_CONTENTS | {name: data})
    assert expected in str(error.value)
    assert name in str(error.value)


def test_label_out_of_range():
    with pytest.raises(BadInput, match=r"data_batch_1\.bin.*label 10"):
        assemble(CIFAR, CIFAR_CONTENTS | {"data_batch_1.bin": b"\n" + CIFAR_CONTENTS["data_batch_1.bin"][1:]})


# The cache


def test_images_are_unpacked_once_and_mapped(folder, tmp_path, monkeypatch):
    put(folder, CIFAR_CONTENTS, suffix=".xz")
    first = unpack(CIFAR, find(CIFAR, folder))
    (kept,) = (tmp_path / "cache" / "unpacked").iterdir()
    monkeypatch.setattr(node.workloads.images.store, "read", lambda *_: pytest.fail("unpacked twice"))
    images = open_images(CIFAR)
    for name in ("train_x", "train_y", "test_x", "test_y"):
        assert np.array_equal(getattr(images, name), getattr(first, name))
        assert getattr(images, name).dtype == getattr(first, name).dtype
    assert images.found == first.found == cached_parts(CIFAR, find(CIFAR, folder)) == "complete"
    address = images.train_x.ctypes.data
    (line,) = [
        line
        for line in Path("/proc/self/maps").read_text().splitlines()
        if int(line.split("-")[0], 16) <= address < int(line.split("-")[1].split()[0], 16)
    ]
    assert line.endswith(str(kept)), "one copy for all devices is a page of the file, not of a process"


def test_writes_to_mapped_images_are_private(folder):
    put(folder, CIFAR_CONTENTS)
    unpack(CIFAR, find(CIFAR, folder))
    mine, other = open_images(CIFAR), open_images(CIFAR)
    before = other.train_x.copy()
    mine.train_x[:] = 0
    assert np.array_equal(other.train_x, before)
    assert np.array_equal(open_images(CIFAR).train_x, before)


def test_other_files_are_unpacked_again(folder, tmp_path):
    put(folder, CIFAR_CONTENTS)
    unpack(CIFAR, find(CIFAR, folder))
    put(folder, {"test_batch.bin": records(3, 5)})
    assert cached_parts(CIFAR, find(CIFAR, folder)) is None
    assert len(open_images(CIFAR).test_y) == 3
    (folder / "data_batch_2.bin").unlink()
    assert len(open_images(CIFAR).train_y) == 24
    assert len(list((tmp_path / "cache" / "unpacked").iterdir())) == 3


def test_changed_file_of_same_size_is_checked(folder):
    put(folder, CIFAR_CONTENTS)
    unpack(CIFAR, find(CIFAR, folder))
    changed = folder / "data_batch_1.bin"
    then_ns = changed.stat().st_mtime_ns
    changed.write_bytes(bytes(len(CIFAR_CONTENTS["data_batch_1.bin"])))
    os.utime(changed, ns=(then_ns, then_ns + 1))
    with pytest.raises(BadInput, match=r"data_batch_1\.bin: wrong checksum"):
        open_images(CIFAR)


@pytest.mark.parametrize("damage", [lambda data: b"", lambda data: data[:-1], lambda data: bytes(len(data))])
def test_damaged_cache_is_replaced(folder, tmp_path, damage):
    put(folder, CIFAR_CONTENTS)
    expected = unpack(CIFAR, find(CIFAR, folder))
    (kept,) = (tmp_path / "cache" / "unpacked").iterdir()
    kept.write_bytes(damage(kept.read_bytes()))
    assert np.array_equal(open_images(CIFAR).train_x, expected.train_x)
    assert len(load_file(kept)["train_y"]) == 30
    assert list(kept.parent.iterdir()) == [kept], "and no draft is left over"


def test_unwritable_cache(folder, tmp_path, capsys):
    (tmp_path / "cache").write_text("a file where the folder would be")
    put(folder, CIFAR_CONTENTS)
    assert len(open_images(CIFAR).train_y) == 30
    (line,) = capsys.readouterr().err.splitlines()
    assert "not written" in line


def test_missing_files_are_not_downloaded(folder, monkeypatch):
    monkeypatch.setattr("requests.get", lambda *_, **__: pytest.fail("a device downloads"))
    with pytest.raises(BadInput) as error:
        open_images(CIFAR10)
    assert str(error.value).startswith("data.kind = cifar10: no data_batch_1.bin, ")
    assert str(folder) in str(error.value)
    assert "`hearsay docs data`" in str(error.value)


# Real data sets


def real(image_set, folder, *, without=()):
    """Return the checked contents of a real data set, except some of its parts."""
    files = find(image_set, folder)
    if missing(image_set, files):
        pytest.skip(f"{folder} has no {image_set.name}")
    return read(image_set, {name: file for name, file in files.items() if name not in without})


@pytest.mark.optional
def test_real_fashion_mnist(real_folder, folder):
    contents = real(FASHION_MNIST, real_folder)
    images = assemble(FASHION_MNIST, contents)
    assert (images.train_x.shape, images.test_x.shape) == ((60_000, 1, 28, 28), (10_000, 1, 28, 28))
    assert np.bincount(images.train_y).tolist() == [6000] * 10
    assert np.bincount(images.test_y).tolist() == [1000] * 10
    x = images.train_x[:10_000] / 255  # of 60,000, over which the constants are known to four digits
    assert (x.mean(), x.std()) == pytest.approx((FASHION_MNIST.mean[0], FASHION_MNIST.std[0]), abs=0.005)
    # Images are drawn on black: corners are empty, and trousers (1) are at most two thirds as bright as
    # pullovers (2).
    assert images.train_x[:, 0, 0, 0].mean() < 1
    ink = [images.train_x[images.train_y == label].mean() for label in (1, 2)]
    assert ink[0] < ink[1] * 2 / 3
    # The checksum of this compressed file was not published, but that of its content was.
    (folder / "t10k-images-idx3-ubyte.gz").write_bytes(gzip.compress(contents["t10k-images-idx3-ubyte"], 1))
    only = replace(FASHION_MNIST, train=(), test=FASHION_MNIST.test[:1])
    assert read(only, find(only, folder)) == {only.test[0].name: contents[only.test[0].name]}


@pytest.mark.optional
def test_real_cifar10(real_folder):
    images = assemble(
        CIFAR10, real(CIFAR10, real_folder, without=[f"data_batch_{k}.bin" for k in range(2, 6)])
    )
    assert images.train_x.shape == (10_000, 3, 32, 32)
    # Pixels of an image are correlated, so 10,000 images are 10,000 draws of a mean with a standard
    # deviation of about 0.13: three standard errors are 0.004.
    levels = np.arange(256) / 255
    for channel, (mean, std) in enumerate(zip(CIFAR10.mean, CIFAR10.std, strict=True)):
        counts = np.bincount(images.train_x[:, channel].ravel(), minlength=256)
        assert np.average(levels, weights=counts) == pytest.approx(mean, abs=0.004)
        assert np.sqrt(np.cov(levels, fweights=counts)) == pytest.approx(std, abs=0.004)
    # The first image of the first batch is a frog, of the test batch a cat.
    assert (images.train_y[0], images.test_y[0]) == (6, 3)
