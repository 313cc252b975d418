"""The period of a script over a simulated Wi-Fi link in real time: `python -m benchmarks.paced`.

Two containers run a script whose steps sleep, with the paced clock and `device.compute = "wall"`. The script
times its own rounds, which should last as long as its steps plus the simulated exchange.
"""

import argparse
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean

from benchmarks.support.goals import Goal, judge
from benchmarks.support.measuring import measuring
from coordinator.control.interrupt import Interrupt
from coordinator.launch.scripts.user_script import UserScript
from hearsay.bench.cases import WARMUP_ROUNDS
from hearsay.bench.containers import build_images, require_containers, run_in_containers
from hearsay.bench.period import channel_wall_s
from hearsay.bench.request import Options, parse_request

PACKET_LOSSES = (0.05, 0.3)
STEP_WALL_S = 0.1
LOCAL_STEPS = 5
MAX_ERROR = 0.1
NETWORK = f"""\
devices = 2
training.local_steps = {LOCAL_STEPS}
radio.profile = "wifi"
radio.arq = "selective_repeat"
runtime.clock = "paced"
device.compute = "wall"
"""
SCRIPT = f"""\
import pathlib, sys, time, torch, hearsay
model = torch.nn.Linear(200, 200)
ends_s = []
with hearsay.join(model) as peer:
    while peer.round < {WARMUP_ROUNDS} + int(sys.argv[1]):
        time.sleep({STEP_WALL_S})
        with torch.no_grad():
            model.weight.add_(torch.randn(200, 200), alpha=0.001)
        peer.step(1.0)
        if peer.round > len(ends_s):
            ends_s.append(time.monotonic())
timed_s = ends_s[{WARMUP_ROUNDS} - 1 : -1]
pathlib.Path(f"period-{{peer.device}}").write_text(str((timed_s[-1] - timed_s[0]) / (len(timed_s) - 1)))
"""


def main() -> None:
    """Run the script at each packet loss; exit with 1 if a period is off, or a run is not valid."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.paced", description=__doc__)
    parser.add_argument("--rounds", type=int, default=15, help="after the warm-up (default: %(default)s)")
    args = parser.parse_args()
    with measuring() as (folder, interrupt):
        (folder / "network.toml").write_text(NETWORK, encoding="utf-8")
        (folder / "train.py").write_text(SCRIPT, encoding="utf-8")
        goals = [goal for loss in PACKET_LOSSES for goal in _measure(loss, args.rounds, folder, interrupt)]
    judge(goals)


def _measure(loss: float, rounds: int, folder: Path, interrupt: Interrupt) -> Iterator[Goal]:
    script = UserScript(("python", "train.py", str(rounds)), folder)
    file, overrides = folder / "network.toml", [f"radio.packet_loss={loss}"]
    options = Options(
        "", "", "", "", str(rounds), "1", compose=True, file=file, script=script, overrides=overrides
    )
    request = parse_request(options)
    require_containers(request, interrupt)
    build_images(request, folder, interrupt)
    [(case, wanted)] = request.experiments.items()
    place = folder / f"loss-{loss}"
    place.mkdir()
    outcome = run_in_containers(wanted, request.sources[case], place, interrupt)

    steps_s = LOCAL_STEPS * STEP_WALL_S
    exchange_s = channel_wall_s(outcome.history, wanted, rounds) or 0.0
    period_s = fmean(float(file.read_text(encoding="utf-8")) for file in folder.glob("period-*"))
    name = f"packet loss {loss:g}"
    print(
        f"{name}: period {period_s:.3f} s, steps {steps_s:.3f} s, simulated exchange {exchange_s:.3f} s, "
        f"{outcome.summary.packets_resent} packets resent, {outcome.summary.deadlines_missed} late rounds"
    )
    error = abs(period_s / (steps_s + exchange_s) - 1)
    yield Goal(f"{name}: relative error of the period", error, MAX_ERROR, is_required=True)
    yield Goal(f"{name}: exchange over steps", exchange_s / steps_s, 1, at_least=True, is_required=True)
    yield Goal(f"{name}: valid runs", int(outcome.summary.valid), 1, at_least=True, is_required=True)


if __name__ == "__main__":
    main()
