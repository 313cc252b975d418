"""A program that speaks to the coordinator as one of two scripts does, without torch or frames.

Arguments: the rounds of device 0, of which each further device does one more; and flags. `late`: device 1
joins only when device 0 is ready. `crash`: device 1 fails once, and the others go on until it is back.
"""

import os
import shlex
import sys
import threading
from functools import partial
from itertools import count
from pathlib import Path
from time import sleep

import zmq

from node.control.control import Control, Leave
from protocol.host.network.keys import read_key_file
from protocol.wire.messages.from_device import Done, Failed
from tests.support.builders import make_link, make_ready, make_report
from tests.support.runs import events


def is_back(run_dir):
    """Return whether the coordinator has a second report of device 1; until then it needs a donor."""
    return sum(report["device"] == 1 for report in events(Path(run_dir), "report")) > 1


num_rounds, flags = int(sys.argv[1]), sys.argv[2:]
_, url, _, key, _, _ = shlex.split(os.environ["HEARSAY_NODE"])
device = int(os.environ["HEARSAY_DEVICE"])
while "late" in flags and device == 1 and not Path("waited").exists():
    sleep(0.05)
with (
    zmq.Context() as context,
    Control.open(context, url, threading.Event(), read_key_file(Path(key))) as control,
):
    welcome = control.join(60, device=device)
    ready, wait_wall_s = make_ready(device, num_samples=1), welcome.experiment.runtime.join_wall_s
    control.send(ready)
    Path("waited").touch()
    start = control.wait_for_start(wait_wall_s)
    control.begin(welcome, ready)
    rounds = first = start.resume.rounds if start.resume else 0
    try:
        for round_ in count(first):
            metrics = {"lr": 0.1, "val_error": 1 / (round_ + 1)}
            report = partial(
                make_report,
                device,
                round_,
                run_id=welcome.run_id,
                loss=None,
                metrics=metrics,
                links={1 - device: make_link()},
            )
            control.report(report, bytes(40))
            rounds += 1
            control.news()
            if "crash" in flags and device == 1 and not start.resume:
                control.send_last(Failed(reason="ValueError: boom", is_exception=True))
                sys.exit("ValueError: boom")
            if rounds - first >= num_rounds + device and ("crash" not in flags or is_back(welcome.run_dir)):
                break
            control.wait(0.05)
    except Leave:
        pass
    control.wait_for_bye(Done(run_id=welcome.run_id, device=device, rounds=rounds, parameters=""))
Path(os.environ["HEARSAY_OUT"], "saved").write_text(os.environ["HEARSAY_COMPARE"])
sys.stdout.write(f"the end of device {device}\n")
