"""Measures baseline and raw transports in `python -m node.bench.baseline`; loads no torch here."""

import json
import sys

from coordinator.control.interrupt import Interrupt
from hearsay.cli.bench.cases import Size
from hearsay.cli.bench.models import PARAMS, hidden_layers
from hearsay.cli.bench.program import output_of
from hearsay.cli.bench.record import Limits

BASELINE_TIMEOUT_WALL_S = 1800.0
MAX_BASELINE_ROUNDS = 100
"""Most rounds of the baseline. They suffice for a median, and no higher percentile is needed."""


def measure_limits(size: Size, *, rounds: int, repeat: int, interrupt: Interrupt) -> Limits:
    """Run the baseline once; raises Interrupted, or RunError if it fails or takes too long."""
    command = [sys.executable, "-m", "node.bench.baseline", "--raw", "--json", "--repeats=1"]
    command += [f"--devices={size.devices}", f"--rounds={min(rounds, MAX_BASELINE_ROUNDS)}"]
    if size.params in PARAMS:
        command.append(f"--params={size.params}")
    else:
        command += ["--hidden", *map(str, hidden_layers(size.params))]
    answer = output_of(f"the baseline of {size}", command, interrupt, timeout_wall_s=BASELINE_TIMEOUT_WALL_S)
    found = json.loads(answer)
    return Limits(
        repeat=repeat,
        baseline_wall_s=found["round_wall_s_p50"],
        zmq_wall_s=found["transfer_wall_s_mean"],
        gloo_wall_s=found["gloo_wall_s_mean"],
        copy_wall_s=found["copy_wall_s_mean"],
    )
