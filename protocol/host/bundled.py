"""Locates the experiment files, examples and manual that come with Hearsay, in a checkout or in a wheel."""

from pathlib import Path

PACKAGES = Path(__file__).parents[2]
"""Folder that has Hearsay's packages: the root of a checkout, or site-packages."""
_IN_WHEEL = PACKAGES / "hearsay" / "bundled"
IS_CHECKOUT = not _IN_WHEEL.is_dir()
EXPERIMENTS = (PACKAGES if IS_CHECKOUT else _IN_WHEEL) / "experiments"
EXAMPLES = EXPERIMENTS.with_name("examples")
DOCS = EXPERIMENTS.with_name("docs")
