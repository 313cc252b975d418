"""Advice for packages that need a library of the operating system, which pip cannot install."""

import re
from collections.abc import Sequence

from protocol.host.notes import note

_MISSING = re.compile(r"\b(lib[\w.+-]+\.so[\d.]*): cannot open shared object file")
"""The words of the dynamic loader, which Python's ImportError repeats."""
_OF_THE_DRIVER = ("libcuda.so", "libnvidia-")
_OPENCV = re.compile(r"opencv[-_](contrib[-_])?python(?![\w-])", re.IGNORECASE)


def advice_on_library(output: str) -> str:
    """Return a line on how to add the system library that an error names; empty if it names none."""
    found = _MISSING.search(output)
    if found is None:
        return ""
    if found[1].startswith(_OF_THE_DRIVER):
        return f"{found[1]} belongs to NVIDIA's driver; render again with --set resources.gpus=all --force"
    return (
        f"the image lacks the system library {found[1]}; install it in an image of your own, and render "
        "again with --base-image NAME --force (hearsay docs docker)"
    )


def warn_of_libraries(requirements: Sequence[str]) -> None:
    """Warn of a common package that the default image can install, but not import."""
    for found in filter(None, map(_OPENCV.match, requirements)):
        note(
            f"warning: {found[0]} needs system libraries that the image lacks; require {found[0]}-headless "
            "instead, or use --base-image with libgl1 and libglib2.0-0"
        )
