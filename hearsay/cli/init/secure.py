"""The settings that `hearsay init --set aggregation.secure=true` adds, since that setting needs them."""

from collections.abc import Sequence

from protocol.experiment.base.limits import MIN_SECURE_DEVICES
from protocol.experiment.files.custom_options import Table
from protocol.experiment.files.recipe import put_
from protocol.experiment.files.toml_text import parse_value


def prepare_secure_sums_(table: Table, overrides: Sequence[str], *, has_sites: bool) -> None:
    """Give a first table real links and local files, if the overrides ask for secure aggregation."""
    given = {key.strip(): text for key, _, text in (one.partition("=") for one in overrides)}
    if parse_value(given.get("aggregation.secure", "false").strip()) is not True:
        return
    put_(table, "radio.kind", "ideal")
    put_(table, "runtime.site_files", "local")
    if not has_sites:  # until the rows have been counted
        table["devices"] = MIN_SECURE_DEVICES
