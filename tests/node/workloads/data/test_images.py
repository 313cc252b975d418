"""Images of any depth or transparency keep their content, and their relation to each other."""

import numpy as np
import pytest
import tifffile
import torch
from imagecodecs import png_encode
from PIL import Image, ImageOps

import hearsay
from node.workloads.data.datasets import forget_data, open_data
from node.workloads.data.raw_rows import read_rows
from node.workloads.images.decoding import decode
from protocol.data.pixels import PixelEncoding
from protocol.data.schema import agree
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data
from tests.support.data import load, opened

SIDE = 6
LEVELS = np.random.default_rng(1).integers(0, 128, (4, SIDE, SIDE, 3)) * np.array([1, 2, 1, 2]).reshape(
    4, 1, 1, 1
)
"""Four images with values up to 254, of which two are half as bright."""
LEVELS[:, 0, 0] = 0


def png(file, array):
    file.with_suffix(".png").write_bytes(png_encode(np.ascontiguousarray(array)))


def tiff(file, array, **options):
    options.setdefault("photometric", "rgb" if array.ndim == 3 else "minisblack")
    tifffile.imwrite(file.with_suffix(".tif"), array, **options)


def pillow(file, image, **options):
    (Image.fromarray(image) if isinstance(image, np.ndarray) else image).save(f"{file}.png", **options)


def folder(path, images, write, **settings):
    """Write images as the training and the test set."""
    for k, image in enumerate(images):
        (path / "ab"[2 * k // len(images)]).mkdir(parents=True, exist_ok=True)
        write(path / "ab"[2 * k // len(images)] / str(k), image)
    settings = {"file": str(path), "test_file": str(path), "min_samples_per_device": 1} | settings
    return Data(kind="image_folder", image_size=SIDE, **settings)


def predicted(rows, data, schema):
    raw = read_rows(rows, data, schema)
    return torch.cat(list(raw.batches)).numpy(), " ".join(raw.warnings)


def of_pixels(schema):
    return " ".join(line for line in schema.warnings if "images" in line)


def planes(values):
    return np.broadcast_to(values.reshape(4, SIDE, SIDE, -1), (4, SIDE, SIDE, 3)).transpose(0, 3, 1, 2)


def planar(file, array):
    tiff(
        file, np.moveaxis(array, -1, 0), planarconfig="separate", byteorder=">"
    ) if array.ndim == 3 else tiff(file, array)


@pytest.mark.parametrize("channels", [0, slice(None)], ids=["grey", "colour"])
@pytest.mark.parametrize(
    ("write", "dtype", "scale", "offset", "white"),
    [
        (png, "u2", 1, 0, 255),
        (png, "u2", 16, 0, 4095 / 16),
        (png, "u2", 257, 0, 255),
        (png, "u2", 1, 30_000, None),
        (planar, "u2", 16, 0, 4095 / 16),
        (lambda file, array: tiff(file, array, compression="lzw"), "u2", 1, 0, 255),
        (tiff, "i1", 1, -128, None),
        (tiff, "i2", 10, -1000, None),
        (tiff, "i4", 1000, 0, None),
        (tiff, "u4", 1, 4_000_000_000, None),
        (tiff, "f2", 1 / 256, 0, 256),
        (tiff, "f4", 1, 0, 255),
        (tiff, "f8", 1e-9, -1e-7, None),
    ],
)
def test_depths(tmp_path, channels, write, dtype, scale, offset, white):
    levels = LEVELS[..., channels]
    data = folder(tmp_path, (levels * scale + offset).astype(dtype), write)
    found = load(data)
    np.testing.assert_allclose(found.train_x, planes(levels / (white or levels.max())), atol=1e-6)
    assert not of_pixels(found.schema)
    darker = min(tmp_path.glob("a/*"))
    x, warnings = predicted([darker], data, found.schema)
    assert (x.tolist(), warnings) == (found.train_x[:1].tolist(), "")


@pytest.mark.parametrize("mode", ["1", "L", "P", "RGB", "CMYK", "RGBA"])
def test_ordinary_images_keep_their_bits(tmp_path, mode):
    images = [Image.fromarray(one.astype(np.uint8)).resize((17, 11)).convert(mode) for one in LEVELS]
    data = folder(tmp_path, images, lambda file, image: image.save(f"{file}.tif"))
    fitted = np.stack([ImageOps.fit(one.convert("RGB"), (SIDE, SIDE)) for one in images])
    np.testing.assert_array_equal(load(data).train_x, planes(fitted).astype(np.float32) / 255, strict=True)


def test_rounded_corners_of_a_white_picture_stay_white(tmp_path):
    pictures = np.full((4, SIDE, SIDE, 4), 255, np.uint8)
    pictures[:, 2:, 2:, :3], pictures[:, 0, 0, 3] = LEVELS[:, 2:, 2:], 0
    assert load(folder(tmp_path, pictures, pillow)).schema.pixels.background == 255


def with_palette(file, pixels):
    image = Image.fromarray((pixels[..., 3] > 0).astype(np.uint8)).convert("P")
    image.putpalette([*pixels[pixels[..., 3] > 0][0, :3]] * 2)
    pillow(file, image, transparency=0)


def premultiplied(file, pixels):
    tiff(file, (pixels / 255 * (pixels[..., 3:] / 255)).astype("f4"), extrasamples=["assocalpha"])


@pytest.mark.parametrize(("inks", "background"), [([0] * 4, 255), ([255] * 4, 0), ([0, 255, 0, 255], 128)])
@pytest.mark.parametrize(
    "write",
    [
        pillow,
        lambda file, pixels: pillow(file, pixels[..., 2:]),
        with_palette,
        lambda file, pixels: png(file, pixels.astype("u2") * 257),
        lambda file, pixels: png(file, pixels[..., 2:].astype("u2") * 257),
        premultiplied,
    ],
    ids=["RGBA", "LA", "tRNS", "RGBA 16", "LA 16", "TIFF"],
)
def test_shapes_on_a_transparent_ground(tmp_path, write, inks, background):
    shapes, ink = LEVELS[..., 0] % 8 < 4, np.broadcast_to(np.reshape(inks, (4, 1, 1)), (4, SIDE, SIDE))
    data = folder(tmp_path, np.stack([ink, ink, ink, 255 * shapes], axis=-1).astype(np.uint8), write)
    found = load(data)
    np.testing.assert_allclose(found.train_x, planes(np.where(shapes, ink, background) / 255), atol=1e-6)
    assert not of_pixels(found.schema)
    np.testing.assert_array_equal(predicted(tmp_path, data, found.schema)[0], found.train_x)


@pytest.mark.parametrize("orientation", range(1, 9))
def test_deep_images_are_turned_as_pillow_turns_others(tmp_path, orientation):
    exif = Image.Exif()
    exif[274] = orientation
    pillow(tmp_path / "8", LEVELS[0, ..., 0].astype("u1"), exif=exif)
    pillow(tmp_path / "16", LEVELS[0, ..., 0].astype("u2") * 257, exif=exif)
    tiff(tmp_path / "16", LEVELS[0, ..., 0].astype("u2") * 257, extratags=[(274, "H", 1, orientation)])
    first, *others = (decode(file, PixelEncoding(), resize=SIDE) for file in tmp_path.iterdir())
    np.testing.assert_allclose(others, [first] * 2, atol=1e-6)


GREY = LEVELS[..., 0].astype("u2")
WHITE_SHAPES = np.stack([255 * (GREY % 8 < 4)] * 4, axis=-1).astype("u1")


@pytest.mark.parametrize(
    ("images", "write", "settings", "warning"),
    [
        ([*GREY[:3], 0 * GREY[0]], png, {}, "1 of 4 inspected images, such as b/3.png, are almost blank"),
        ([*GREY[:3], GREY[3] * 257], png, {}, "3 of 4 inspected images, such as a/0.png, are almost blank"),
        ([GREY[0].astype("u1")] * 4, png, {}, "all 4 inspected images have the same pixels"),
        ([*GREY[:3], GREY[3].astype("u1")], png, {}, "8-bit and integer pixels are mixed"),
        (
            GREY,
            png,
            {"image_range": (0, 130)},
            "2 of 4 inspected images, such as a/1.png, have pixels outside",
        ),
        (WHITE_SHAPES, pillow, {"image_background": 255}, "have shapes in the same colour"),
        (np.where(GREY, GREY, np.nan), tiff, {}, "not finite"),
        (
            [GREY] * 3 + [GREY[::-1]],
            lambda *both: tiff(*both, photometric="minisblack"),
            {},
            "further frames",
        ),
    ],
)
def test_losses_get_a_warning(tmp_path, images, write, settings, warning):
    assert warning in of_pixels(load(folder(tmp_path, images, write, **settings)).schema)


def test_range_that_is_set_holds_for_every_depth(tmp_path):
    found = load(folder(tmp_path, [*GREY[:3], GREY[3].astype("u1")], png, image_range=(0, 510)))
    np.testing.assert_allclose(found.train_x, planes(GREY / 510), atol=1e-6)
    assert not of_pixels(found.schema)


def test_prediction_warns_of_images_unlike_those_of_the_run(tmp_path):
    data = folder(tmp_path, GREY, png)
    schema = load(data).schema
    assert "are clipped" in predicted([GREY[1] * 2], data, schema)[1]
    assert "different bit depth" in predicted([GREY[1] / 255], data, schema)[1]


def test_devices_share_one_range(tmp_path):
    for device, scale in enumerate((1, 16)):
        folder(tmp_path / str(device), GREY * scale, png)
    files = str(tmp_path / "{device}")
    data = Data(kind="image_folder", file=files, test_file=files, image_size=SIDE, min_samples_per_device=1)
    mine, schema = opened(data, 0, 2)
    np.testing.assert_allclose(mine.share(schema).train.whole().x, planes(GREY / 4095), atol=1e-6)


@pytest.mark.parametrize(("privacy", "encodes_pixels"), [({"noise_multiplier": 1.0}, True), ({}, False)])
def test_private_runs_and_those_of_release_0_3_use_the_nominal_range(tmp_path, privacy, encodes_pixels):
    data = folder(tmp_path, GREY * 16, png)
    experiment = Experiment.model_validate({"devices": 1, "privacy": privacy}).model_copy(
        update={"data": data}
    )
    forget_data()
    mine = open_data(experiment, "classes", encodes_pixels=encodes_pixels)
    schema = agree([mine.summary], data)
    wanted = planes(GREY * 16 / 65_535 if privacy else (GREY * 16 / 257).round() / 255)
    np.testing.assert_allclose(mine.share(schema).train.whole().x, wanted, atol=1e-6)
    np.testing.assert_allclose(predicted(tmp_path, data, schema)[0], wanted, atol=1e-6)


def shuffled_palette(levels):
    """Return a grey image whose indices say nothing about its colours."""
    order = np.random.default_rng(int(levels.sum())).permutation(256)
    image = Image.fromarray(order.argsort()[levels].astype("u1")).convert("P")
    image.putpalette(order.repeat(3).tolist())
    return image


@pytest.mark.parametrize("is_paired", [False, True])
@pytest.mark.parametrize(
    ("make", "wanted"),
    [
        (Image.fromarray, GREY / 255),
        (shuffled_palette, GREY / 255),
        (lambda levels: Image.fromarray(levels > 60), GREY > 60),
        (lambda levels: Image.fromarray(np.dstack([0 * levels + 255, levels]).astype("u1")), GREY / 255),
    ],
    ids=["I;16", "P", "1", "LA"],
)
def test_pil_images_of_a_function(own, make, wanted, is_paired):
    images, labels = list(map(make, GREY)), [0, 0, 1, 1]
    x, y = (list(zip(images, labels, strict=True)), None) if is_paired else (images, labels)
    data = own(hearsay.Dataset(x, y, x, y))
    found = load(data, model="cnn")
    np.testing.assert_allclose(found.train_x, wanted[:, np.newaxis], atol=1e-6)
    np.testing.assert_array_equal(predicted(x, data, found.schema)[0], found.train_x)


def test_own_model_still_gets_the_values_of_deep_pil_images(own):
    images = list(map(Image.fromarray, GREY))
    found = load(own(hearsay.Dataset(images, [0, 0, 1, 1], images, [0, 0, 1, 1])))
    np.testing.assert_array_equal(found.train_x, GREY)


@pytest.mark.parametrize("write", [png, tiff])
def test_truncated_file_is_named(tmp_path, write):
    data = folder(tmp_path, LEVELS.astype("u2"), write)
    file = min(tmp_path.glob("b/*"))
    file.write_bytes(file.read_bytes()[:-60])
    with pytest.raises(BadInput, match=rf"{file.name}: is not a readable image"):
        load(data)
