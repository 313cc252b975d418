"""First picture, memory, delay and cost of the page: `python -m benchmarks.page`; needs Chromium.

The first two are measured on made-up logs of finished runs, the other two on a real run that goes on.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from statistics import median, quantiles
from time import monotonic, sleep, time
from urllib.request import urlopen

import psutil
from playwright.sync_api import Browser, Page, sync_playwright

from benchmarks.support.goals import Goal, judge
from benchmarks.support.long_log import write_run
from benchmarks.support.runs import environment
from coordinator.results.log.event_log import has_log
from coordinator.results.log.tail import LogTail
from protocol.experiment.sections.runtime import Log
from protocol.host.system import num_cores

HEARSAY = (sys.executable, "-m", "coordinator")
QUICKSTART = Path(__file__).parents[1] / "experiments" / "quickstart.toml"
PATIENCE_WALL_S = 600
LOOK_WALL_S = 0.02
SETTLE_WALL_S = 5.0
"""Time for a new page to load and to catch up, which is not measured."""
NOTE_PICTURE = """
new MutationObserver((_, observer) => {
  if (!document.querySelector("#map [data-device]") || !document.querySelector("#chart-loss path")) return;
  observer.disconnect();
  requestAnimationFrame(() => window.drawnMs = performance.now());
}).observe(document, { childList: true, subtree: true });
"""
"""Notes the time of the frame after the first one with map and curves, which has then been painted."""
NOTE_ROUNDS = """
window.shown = [];
const progress = document.querySelector("#progress");
new MutationObserver(() => shown.push([Number(progress.textContent.match(/round ([\\d,]+)/)?.[1]
  .replaceAll(",", "") ?? 0), Date.now() / 1000])).observe(progress, { childList: true, subtree: true });
"""
"""Notes each number of rounds that the page shows, with the time."""


def main() -> None:
    """Measure, and print each figure beside its goal; exit with 1 if one is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.page", description=__doc__)
    parser.add_argument("--devices", type=int, default=100, help="(default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=1000, help="of the shorter log (default: %(default)s)")
    parser.add_argument("--repeats", type=int, default=5, help="(default: %(default)s)")
    parser.add_argument("--wall-s", type=float, default=10, help="of a repeat in the real run (default: 10)")
    args = parser.parse_args()
    installed = shutil.which("chromium") or shutil.which("chromium-headless-shell")
    program = os.environ.get("HEARSAY_CHROMIUM") or installed
    if not program:
        raise SystemExit("no Chromium: install it, or set HEARSAY_CHROMIUM to its program")
    print(environment())
    with (
        tempfile.TemporaryDirectory() as name,
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=program, args=["--disable-gpu"]) as browser,
    ):
        short, long, live = (Path(name) / one for one in ("short", "long", "live"))
        write_run(short, args.devices, args.rounds)
        write_run(long, args.devices, 10 * args.rounds)
        first_wall_s = median(first_picture_wall_s(browser, short) for _ in range(args.repeats))
        short_bytes, long_bytes = peak_bytes(short), peak_bytes(long)
        beside = beside_a_run(browser, live, args.devices, args.repeats, args.wall_s)
    judge(
        [
            Goal("first picture, seconds", first_wall_s, 2),
            Goal("memory of the server, MB", short_bytes / 1e6, 300),
            Goal("memory with ten times the rounds, ratio", long_bytes / short_bytes, 2),
            *beside,
        ]
    )


def first_picture_wall_s(browser: Browser, folder: Path) -> float:
    """Return the time from opening the address that a new server prints until map and curves are drawn.

    The chart library adds axes and zoom later; that time is printed, too.
    """
    with browser.new_page() as page:
        started_s = monotonic()
        with _served(folder) as (url, _):
            opened_s = monotonic()
            _open(page, url)
            wall_s = float(page.evaluate("drawnMs")) / 1000
            whole_s = monotonic() - opened_s
    print(f"address after {opened_s - started_s:.2f} s, picture {wall_s:.2f} s later, axes {whole_s:.2f} s")
    return wall_s


def peak_bytes(folder: Path) -> int:
    """Return the most resident memory of a server that has read a whole log, and given out all of it."""
    with _served(folder) as (url, server):
        begun_s = monotonic()
        rounds = json.loads(_get(_route(url, "api/run")))["rounds"]
        wall_s = monotonic() - begun_s
        _get(_route(url, "api/frames"))
        status = Path(f"/proc/{server.pid}/status")  # only Linux tells the peak of another process
        peak = int(status.read_text().split("VmHWM:")[1].split()[0]) * 1024 if status.exists() else 0
        peak = max(peak, psutil.Process(server.pid).memory_info().rss)
    print(f"{rounds} rounds: all read in {wall_s:.1f} s, {peak / 1e6:.0f} MB")
    return peak


def beside_a_run(browser: Browser, folder: Path, num_devices: int, repeats: int, wall_s: float) -> list[Goal]:
    """Return how late the page shows rounds, and the time of a round over that without a page, in one run.

    The first ratio is with a reader that discards what the page gets, the second with the browser. Both vary
    by more than their goal. The third is steadier: it follows from the processor time of server and browser,
    if the devices would have used all of that.
    """
    settings = (f"devices={num_devices}", "rounds=1000000", "graph.kind=ring", "data.partition=iid")
    options = [part for setting in settings for part in ("--set", setting)]
    delays_wall_s, of_server, of_both, of_shares = (list[float]() for _ in range(4))
    with (
        _running("run", str(QUICKSTART), *options, "--no-figure", "--out", str(folder), quiet=True) as run,
        closing(LogTail(folder, Log().roll_bytes).lines()) as lines,
    ):
        while not (has_log(folder) and _watch(lines, 1)):
            if run.poll() is not None:
                raise SystemExit(f"the run ended with exit code {run.returncode}")
            sleep(LOOK_WALL_S)
        with _served(folder) as (url, server):
            for _repeat in range(repeats):
                _watch(lines, SETTLE_WALL_S)
                alone_s = _round_wall_s(_watch(lines, wall_s))
                with _discarding(_route(url, "api/events")):
                    _watch(lines, SETTLE_WALL_S)
                    of_server.append(_round_wall_s(_watch(lines, wall_s)) / alone_s)
                with browser.new_page() as page:
                    _open(page, url)
                    page.evaluate(NOTE_ROUNDS)
                    _watch(lines, SETTLE_WALL_S)
                    processes = [psutil.Process(server.pid), *_browser_processes()]
                    before_s, begun_s = _processor_s(processes), monotonic()
                    watched = _watch(lines, wall_s)
                    used_s = sum(now_s - before_s[pid] for pid, now_s in _processor_s(processes).items())
                    of_shares.append(1 / (1 - used_s / (monotonic() - begun_s) / num_cores()))
                    page.wait_for_function(f"() => shown.at(-1)?.[0] >= {max(watched, default=0)}")
                    shown = page.evaluate("shown")
                for round_, logged_s in watched.items():
                    delays_wall_s.append(next(s for rounds, s in shown if rounds >= round_) - logged_s)
                of_both.append(_round_wall_s(watched) / alone_s)
                ratios = ", ".join(f"{one[-1]:.3f}" for one in (of_server, of_both, of_shares))
                print(f"a round takes {alone_s * 1e3:.0f} ms; ratios {ratios}")
    delay_wall_s = quantiles(delays_wall_s, n=20, method="inclusive")[-1]
    return [
        Goal("a new round shows, seconds, 95th percentile", delay_wall_s, 1),
        Goal("round with an open page over one without, browser elsewhere", median(of_server), 1.05),
        Goal("the same with the browser on this host", median(of_both), 1.05),
        Goal("the same by the processor time of server and browser", median(of_shares), 1.05),
    ]


def _browser_processes() -> list[psutil.Process]:
    [driver] = (one for one in psutil.Process().children() if "playwright" in one.exe())
    return driver.children(recursive=True)


def _processor_s(processes: Iterable[psutil.Process]) -> dict[int, float]:
    used_s = {}
    for process in processes:
        with suppress(psutil.NoSuchProcess):  # the browser ends processes that it no longer needs
            used_s[process.pid] = sum(process.cpu_times()[:2])
    return used_s


def _watch(lines: Iterator[bytes | None], wall_s: float) -> dict[int, float]:
    """Return the rounds, counted from 1, that a log gets within some time, and when each came."""
    came, end_s = {}, monotonic() + wall_s
    for line in lines:
        if line is None:
            if monotonic() > end_s:
                break
            sleep(LOOK_WALL_S)
        elif line.startswith(b'{"kind":"consensus"'):
            came[json.loads(line)["round"] + 1] = time()
    return came


def _round_wall_s(came: dict[int, float]) -> float:
    if len(came) < 2:
        raise SystemExit("fewer than two rounds in a repeat; raise --wall-s")
    return (came[max(came)] - came[min(came)]) / (max(came) - min(came))


def _open(page: Page, url: str) -> None:
    page.set_default_timeout(PATIENCE_WALL_S * 1000)
    page.add_init_script(NOTE_PICTURE)
    page.goto(url, wait_until="commit")
    page.wait_for_function("() => window.drawnMs && document.querySelector('#chart-loss .js-line')")


def _route(url: str, path: str) -> str:
    """Return the URL of a route for the served run, with the token of the printed address."""
    return url.replace("?", f"{path}?run=.&")


def _get(url: str) -> bytes:
    with urlopen(url, timeout=PATIENCE_WALL_S) as answer:  # noqa: S310
        return bytes(answer.read())


@contextmanager
def _discarding(url: str) -> Iterator[None]:
    code = "import sys, urllib.request\nfor line in urllib.request.urlopen(sys.argv[1]): pass"
    with subprocess.Popen([sys.executable, "-c", code, url]) as reader:
        try:
            yield
        finally:
            reader.kill()


@contextmanager
def _served(folder: Path) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    with _running("serve", str(folder), "--port", "0") as server:
        assert server.stdout is not None
        if not (words := server.stdout.readline().split()):
            raise SystemExit("the server did not start")
        yield words[-1], server


@contextmanager
def _running(*arguments: str, quiet: bool = False) -> Iterator[subprocess.Popen[str]]:
    stdout = subprocess.DEVNULL if quiet else subprocess.PIPE
    with subprocess.Popen([*HEARSAY, *arguments], stdout=stdout, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)


if __name__ == "__main__":
    main()
