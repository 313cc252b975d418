"""Refuses cases that this host cannot run, before the first one is measured."""

import os
from collections.abc import Mapping

from coordinator.control.interrupt import Interrupt
from coordinator.launch.describe import survey_for_placement
from coordinator.launch.resources.footprint import (
    COORDINATOR_BYTES,
    FLOAT32_BYTES,
    FORK_SERVER_BYTES,
    FORKED_BYTES,
    footprint,
)
from coordinator.launch.resources.gpus import query_gpus, tried
from coordinator.launch.resources.placement import candidates, place_run
from hearsay.bench.cases import Case, Request
from hearsay.bench.models import NAMES, NUM_FEATURES, hidden_layers, num_parameters
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.memory import require_free_memory
from protocol.wire.node_calls import Sizes

BASELINE_VECTORS = 12
"""Parameter vectors of a device of the baseline: model, gradient, two to send, four that it receives, and
two each for gloo and for the copy in memory. With 25M parameters, the estimate is within 5 % of the peak."""


def require_capacity(request: Request, interrupt: Interrupt, *, is_local: bool) -> None:
    """Raise BadInput if a case lacks memory or GPUs; or Interrupted.

    is_local: whether the devices run on this host. The baseline always does.
    """
    if request.is_built_in:
        _require_memory(request, is_local=is_local)
    on_gpus = {case: wanted for case, wanted in request.experiments.items() if case.needs_gpus}
    if on_gpus and is_local:
        listed = query_gpus(os.environ, interrupt)
        for case, wanted in on_gpus.items():
            found = None if wanted.has_script else survey_for_placement(wanted, interrupt)
            seen = tried(wanted, listed, found, interrupt) if found else listed
            chosen = candidates(wanted, seen)
            if not chosen:
                raise BadInput(f"--processor gpu: this host has no GPU ({seen.why}); use --processor cpu")
            if found and request.is_built_in:
                try:
                    place_run(wanted, chosen, found)
                except BadInput as error:
                    raise BadInput(f"{case}: {error}") from error


def _require_memory(request: Request, *, is_local: bool) -> None:
    """Check the baseline, and then the run, that needs most of the host's memory."""
    sized = {case: wanted for case, wanted in request.experiments.items() if case.params not in NAMES}
    _require_most({case: _baseline_bytes(case) for case in sized})
    if is_local:
        _require_most({case: _run_bytes(case, sized[case]) for case in sized if not case.needs_gpus})


def _require_most(needed_bytes: Mapping[Case, int]) -> None:
    if needed_bytes:
        largest = max(needed_bytes, key=lambda case: needed_bytes[case])
        require_free_memory(
            needed_bytes[largest],
            f"--params {largest.params}: {largest.devices} devices",
            "use a smaller size, or fewer --devices",
        )


def _baseline_bytes(case: Case) -> int:
    """Estimate the memory of the baseline, whose fork server runs beside that of the devices."""
    device_bytes = FORKED_BYTES + BASELINE_VECTORS * FLOAT32_BYTES * num_parameters(case.params)
    return COORDINATOR_BYTES + 2 * FORK_SERVER_BYTES + case.devices * device_bytes


def _run_bytes(case: Case, wanted: Experiment) -> int:
    """Estimate the memory of a run without building its model, which alone might not fit."""
    sizes = Sizes(
        num_parameters=num_parameters(case.params),
        sample_bytes=FLOAT32_BYTES * NUM_FEATURES,
        activation_bytes=FLOAT32_BYTES * (NUM_FEATURES + sum(hidden_layers(case.params))),
        num_samples=(wanted.data.num_samples // case.devices,) * case.devices,
        num_test=1,
    )
    return footprint(wanted, sizes).memory_bytes
