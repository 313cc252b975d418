"""Small synthetic image sets in the file formats of the real ones."""

import gzip
import io
import lzma
import tarfile
from dataclasses import replace
from hashlib import md5

import numpy as np
import pyarrow as pa
from PIL import Image
from pyarrow.parquet import write_table

from node.workloads.images.catalogue import CIFAR10, FASHION_MNIST, Part
from node.workloads.images.cifar import RECORD_BYTES

PACKED = {"": bytes, ".gz": gzip.compress, ".xz": lzma.compress}


def digest(data):
    return md5(data, usedforsecurity=False).hexdigest()


def idx(array):
    """Encode an array in the IDX format."""
    sizes = b"".join(size.to_bytes(4, "big") for size in array.shape)
    return bytes([0, 0, 8, array.ndim]) + sizes + array.tobytes()


def records(num_records, seed):
    """Return random records in the format of CIFAR-10."""
    rng = np.random.default_rng(seed)
    data = rng.integers(0, 256, (num_records, RECORD_BYTES), np.uint8)
    data[:, 0] = rng.integers(0, 10, num_records)
    return data.tobytes()


def small_fashion(num_train=30, num_test=10):
    """Return a set of images of 5 x 5 pixels, and the contents of its files."""
    rng, contents = np.random.default_rng(1), {}
    for parts, num in ((FASHION_MNIST.train, num_train), (FASHION_MNIST.test, num_test)):
        contents[parts[0].name] = idx(rng.integers(0, 256, (num, 5, 5), np.uint8))
        contents[parts[1].name] = idx(rng.integers(0, 10, num).astype(np.uint8))
    return replace(
        FASHION_MNIST,
        sample_shape=(1, 5, 5),
        train=tuple(_part(part, contents) for part in FASHION_MNIST.train),
        test=tuple(_part(part, contents) for part in FASHION_MNIST.test),
        downloads={name + ".gz": digest(packed(data)) for name, data in contents.items()},
    ), contents


def small_cifar():
    """Return a set of six records per file, the first with a known MD5, and the contents of its files."""
    contents = {part.name: records(6, seed) for seed, part in enumerate(CIFAR10.parts)}
    first, *others = (_part(part, contents) for part in CIFAR10.train)
    return replace(
        CIFAR10,
        train=(first, *(replace(part, md5=None) for part in others)),
        test=(replace(_part(CIFAR10.test[0], contents), md5=None),),
        downloads={CIFAR10.archive: digest(archive(contents))},
    ), contents


def packed(data):
    """Compress reproducibly."""
    return gzip.compress(data, mtime=0)


def archive(contents):
    """Return a tar.gz with the layout of the official one and one additional file."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, data in {"readme.html": b"<html>", **contents}.items():
            member = tarfile.TarInfo(f"{CIFAR10.archive_folder}/{name}")
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    return packed(buffer.getvalue())


def _part(part: Part, contents):
    data = contents[part.name]
    pickle_md5 = part.pickle_md5 and digest(pickled(data))
    return replace(part, num_bytes=len(data), md5=digest(data), pickle_md5=pickle_md5)


def pickled(data):
    """Return records as the "python version" of CIFAR-10 has them: pickled by Python 2, protocol 2."""
    batch = np.frombuffer(data, np.uint8).reshape(-1, RECORD_BYTES)
    labels = b"".join(bytes([ord("K"), label]) for label in batch[:, 0])
    num_bytes = len(data) - len(batch)
    return b"".join(
        [
            b"\x80\x02}q\x01(U\x0bbatch_labelq\x02U\x15training batch 1 of 5q\x03",
            b"U\x06labelsq\x04]q\x05(" + labels + b"e",
            b"U\x04dataq\x06cnumpy.core.multiarray\n_reconstruct\nq\x07",
            b"cnumpy\nndarray\nq\x08K\x00\x85q\x09U\x01bq\x0a\x87q\x0bRq\x0c",
            b"(K\x01" + b"K" + bytes([len(batch)]) + b"M\x00\x0c\x86q\x0d",
            b"cnumpy\ndtype\nq\x0eU\x02u1q\x0fK\x00K\x01\x87q\x10Rq\x11",
            b"(K\x03U\x01|q\x12NNNJ\xff\xff\xff\xffJ\xff\xff\xff\xffK\x00tq\x13b\x89",
            b"T" + num_bytes.to_bytes(4, "little") + batch[:, 1:].tobytes() + b"q\x14tq\x15b",
            b"U\x09filenamesq\x16]q\x17(U\x0bautomobile1q\x18eu.",
        ]
    )


def write_split(file, pixels, labels):
    """Write images, shape (n, height, width) or (n, height, width, 3), as Hugging Face does."""
    encoded = []
    for image in pixels:
        Image.fromarray(image).save(buffer := io.BytesIO(), "png")
        encoded.append({"bytes": buffer.getvalue(), "path": None})
    table = pa.table({"img": encoded, "label": labels.astype(np.int64)})
    file.parent.mkdir(parents=True, exist_ok=True)
    if file.suffix == ".parquet":
        write_table(table, file)
    else:
        with pa.OSFile(str(file), "wb") as sink, pa.ipc.new_stream(sink, table.schema) as stream:
            stream.write_table(table)
