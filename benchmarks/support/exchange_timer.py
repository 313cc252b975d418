"""Times the exchanges of every forked device; `benchmarks.exchange` has Python load it as `sitecustomize`.

It knows only `Gossip.average`, so that it works in any checkout.
"""

import json
import os
import sys
from pathlib import Path
from time import thread_time

VARIABLE = "EXCHANGE_TIMER"
"""Has the number of rounds, after which a device writes its times into the folder of this file."""


def start() -> None:
    """Record the CPU time of this thread at the start and at the end of each exchange."""
    module = sys.modules.get("node.aggregation.gossip.gossip")
    if module is None:  # the process is no device
        return
    average = module.Gossip.average
    num_rounds = int(os.environ[VARIABLE])
    spans: list[tuple[float, float]] = []

    def timed(*arguments: object, **keywords: object) -> object:
        start_s = thread_time()
        outcome = average(*arguments, **keywords)
        spans.append((start_s, thread_time()))
        if len(spans) == num_rounds:
            Path(__file__).with_name(f"{os.getpid()}.json").write_text(json.dumps(spans), encoding="utf-8")
        return outcome

    module.Gossip.average = timed


if VARIABLE in os.environ:
    os.register_at_fork(after_in_child=start)
