"""The request for an experiment file of the user: one case, for which there is no baseline."""

from collections.abc import Sequence
from pathlib import Path

from hearsay.cli.bench.cases import WARMUP_ROUNDS, Case, Request, launchers, parse_counts
from hearsay.deploy.compose import ComposeInput
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load

_OWN_LOG = ("log.keep_every=1", "log.sinks=[]")
"""The log must keep every round, and the user's dashboards should not get the runs of a measurement."""


def file_request(
    file: Path, overrides: Sequence[str], *, rounds: str, repeats: str, compose: bool = False
) -> Request:
    """Return the request to measure a file; arguments as typed. Raises BadInput."""
    num_rounds, num_repeats = parse_counts(rounds, repeats)
    for override in overrides:
        if override.partition("=")[0].strip() == "rounds":
            raise BadInput(f"--set {override}: a measurement has its own number of rounds; use --rounds")
    if load(file, overrides).fault:
        raise BadInput(f"{file}: has planned faults, which make times invalid; add --set 'fault=[]'")
    source = ComposeInput(file, (*overrides, *_OWN_LOG, f"rounds={WARMUP_ROUNDS + num_rounds}"))
    wanted = load(file, source.overrides, notes=False)
    kind = wanted.transport.kind
    cases = (
        Case(
            devices=wanted.devices,
            params=file.name,
            transport="tcp" if kind == "zmq" and not wanted.transport.shared_memory else kind,
            radio=wanted.radio.kind,
            launcher=launcher,
        )
        for launcher in launchers(compose=compose)
    )
    return Request(dict.fromkeys(cases, wanted), num_rounds, num_repeats, source)
