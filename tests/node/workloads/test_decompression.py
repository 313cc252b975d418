"""Each reader of compressed files refuses a bomb, and accepts real data of the same size."""

import bz2
import gzip
import io
import lzma
from zipfile import ZIP_DEFLATED, ZipFile

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import tifffile
from PIL import Image

from coordinator.results.log.parts import read_part
from node.host.parquet import read_parquet
from node.workloads.data.raw_rows import _array_in
from node.workloads.images.high_depth import read_tiff
from node.workloads.images.hugging_face import read_images
from node.workloads.tables.formats import read_cells
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Data
from protocol.host.storage.text_file import read_text

REFUSAL = "unpacks to over 1 GiB and 100 times its size"


@pytest.fixture(autouse=True)
def small_limit(monkeypatch):
    monkeypatch.setattr("protocol.host.storage.decompression.GIB", 10_000)


def text(x):
    return b"a,y\n" + b"".join(row.tobytes().hex().encode() + b",1\n" for row in x)


def packed(module):
    return lambda file, x: file.write_bytes(module.compress(text(x)))


def write_zip(file, x):
    with ZipFile(file, "a", ZIP_DEFLATED) as archive:
        archive.writestr("table.csv", text(x))


def write_workbook(file, x):
    pd.DataFrame({"a": [1], "y": [1]}).to_excel(file)
    write_zip(file, np.tile(x, 2))


def write_npz(file, x):
    np.savez_compressed(file, x=x[:, None], y=x[:, 0])


def write_images(file, x):
    Image.fromarray(x).save(png := io.BytesIO(), "png")
    pq.write_table(pa.table({"image": [{"bytes": png.getvalue()}], "label": [0]}), file)


def table(file):
    return read_cells(file.read_bytes(), str(file), Data(), ["y"])


READERS = {
    "text.gz": (packed(gzip), lambda file: read_text(file, "")),
    "1.jsonl.gz": (packed(gzip), lambda file: list(read_part(file.with_suffix("")))),
    "t.gz": (packed(gzip), table),
    "t.xz": (packed(lzma), table),
    "t.bz2": (packed(bz2), table),
    "t.zip": (write_zip, table),
    "t.xlsx": (write_workbook, table),
    "t.npz": (write_npz, table),
    "rows.npz": (write_npz, _array_in),
    "t.parquet": (lambda file, x: pq.write_table(pa.table({"a": x.ravel()}), file), table),
    "images.parquet": (write_images, read_images),
    "t.tif": (lambda file, x: tifffile.imwrite(file, x, compression="zlib"), read_tiff),
}


@pytest.mark.parametrize("name", READERS)
def test_readers(tmp_path, monkeypatch, name):
    (write, read), file = READERS[name], tmp_path / name
    write(file, np.random.default_rng(0).integers(0, 256, (400, 1000), np.uint8))
    read(file)
    file.unlink()
    write(file, np.zeros((400, 1000), np.uint8))
    with pytest.raises(BadInput, match=REFUSAL):
        read(file)
    monkeypatch.setenv("HEARSAY_MAX_UNPACKED_GIB", "1000")
    read(file)


@pytest.mark.parametrize("cell", ["x" * 5000, [{"a": "x" * 5000}]], ids=["flat", "nested"])
def test_repeated_text_in_parquet(cell):
    with pytest.raises(BadInput, match=REFUSAL):
        read_parquet(pd.DataFrame({"a": [cell] * 200}).to_parquet(), "")
