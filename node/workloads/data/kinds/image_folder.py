"""A folder of images with a subfolder for each class; an image is decoded when a batch needs it."""

import os
from hashlib import file_digest
from pathlib import Path

from node.workloads.data.image_reader import ImageReader, unreadable_image
from node.workloads.data.reader import Found, fingerprint
from node.workloads.pretrained.processor import Fit
from protocol.dataset import USE_A_FUNCTION
from protocol.errors import BadInput, QuotingInput
from protocol.experiment.sections.learning import Data
from protocol.host.progress import report_progress

SUFFIXES = (".bmp", ".gif", ".jpeg", ".jpg", ".pgm", ".png", ".ppm", ".tif", ".tiff", ".webp")
SOUNDS = (".aac", ".aif", ".aiff", ".flac", ".m4a", ".mp3", ".ogg", ".opus", ".wav")
TRAIN = ("train", "training")
TEST = ("test", "testing", "val", "valid", "validation")


def find_images(data: Data, fit: Fit | None = None, *, is_own: bool) -> Found:
    """List the images of a folder of classes, or of one with such folders for training and testing."""
    train, test = split_folders(data)
    folders = [_Folder(one, data.image_size, fit) for one in (train, test) if one is not None]
    readers = [
        ImageReader(
            one,
            str(one.path),
            resize=fit or data.image_size,
            content=one.content(is_own=is_own),
            is_own=is_own,
        )
        for one in folders
    ]
    return Found(
        readers[0],
        readers[1] if test else None,
        has_images=True,
        notes=tuple(one.note for one in folders),
        warnings=folders[0].warnings,
    )


def split_folders(data: Data) -> tuple[Path, Path | None]:
    """Return where the training set is, and the test set if there is one; raises BadInput."""
    for key, file in (("data.file", data.file), ("data.test_file", data.test_file)):
        if not file:
            continue
        try:
            Path(file).stat()
        except FileNotFoundError, NotADirectoryError:
            raise BadInput(f"{key} = {file}: there is no such file or folder") from None
        except OSError as error:
            raise BadInput(f"{key} = {file}: cannot be read ({error.strerror}); grant access") from None
    root, given = Path(data.file), Path(data.test_file) if data.test_file else None
    entries = _entries(root) if root.is_dir() else {}
    inner = {one.name.lower(): one for one, is_folder in entries.items() if is_folder}
    train, test = (next((inner[name] for name in names if name in inner), None) for names in (TRAIN, TEST))
    if train is None or (test is None and len(inner) > 1):  # "train" is also a class of vehicles
        return root, given
    return train, given or test


def files_below(folder: Path) -> list[Path]:
    """Return the files below a folder that are not hidden, in the same order on every host."""
    entries = sorted(_entries(folder).items())
    return [file for one, is_folder in entries for file in (files_below(one) if is_folder else [one])]


def _entries(folder: Path) -> dict[Path, bool]:
    """Return the visible paths in a folder, and whether each is a folder; raises BadInput.

    `Path.glob` and `Path.is_dir` would take a folder that cannot be read for an empty one, or for a file.
    """
    try:
        with os.scandir(folder) as found:
            return {Path(one): one.is_dir() for one in found if not one.name.startswith((".", "__MACOSX"))}
    except OSError as error:
        message = f"{error.filename}: cannot be read ({error.strerror}); grant access, or move it away"
        # The name of a folder is that of a class, or of a person.
        raise QuotingInput(message, "a folder of data cannot be read") from None


class _Folder:
    """Pairs of an image file and the name of its subfolder."""

    def __init__(self, path: Path, side: int, fit: Fit | None) -> None:
        self.path = path
        files = [file.relative_to(path) for file in files_below(path)]
        images = [file for file in files if file.suffix.lower() in SUFFIXES and len(file.parts) > 1]
        if not images and any(file.suffix.lower() in SOUNDS for file in files):
            raise BadInput(
                f"{path}: has sound files, which Hearsay does not decode; cut them into equal windows, "
                "and save these in an npz file, as in `hearsay docs encoders`"
            )
        if not images:
            raise BadInput(
                f"{path}: has no subfolder with images; sort them by class, as in cat/1.jpg. {USE_A_FUNCTION}"
            )
        self._names, self.targets = list(map(str, images)), [file.parts[0] for file in images]
        others = f"; {len(files) - len(images):,} other files are left out" * (len(files) > len(images))
        how = "resized by the model's image processor" if fit else f"cropped and scaled to {side} x {side}"
        self.note = f"{path.name}: {len(images):,} images, {how}{others}"
        deeper = (
            f"{path.name}: all images are in folders such as {images[0].parent}, and the class is "
            f"{self.targets[0]}; if not, name the folders of classes in data.file and data.test_file"
        )
        self.warnings = (deeper,) if all(len(file.parts) > 2 for file in images) else ()

    def __len__(self) -> int:
        return len(self._names)

    def __getitem__(self, row: int) -> tuple[Path, str]:
        return self.path / self._names[row], self.targets[row]

    def content(self, *, is_own: bool) -> str:
        """Return a hash of all files: hosts may decode the same file to other pixels."""
        digest = ""
        for name in self._names:
            report_progress()
            try:
                with (self.path / name).open("rb") as file:
                    digest = fingerprint(digest, file_digest(file, "sha256").digest())
            except OSError as error:
                message = f"{self.path / name}: cannot be read ({error.strerror})"
                raise unreadable_image(message, str(self.path), is_own=is_own) from error
        return digest
