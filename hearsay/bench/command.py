"""`hearsay bench latency`: checks the host, measures the cases of its options, and prints the answer."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path

from coordinator.control.interrupt import Interrupt
from coordinator.launch.launcher import ExternalLauncher, LocalLauncher
from hearsay.bench.answer import print_bench
from hearsay.bench.capacity import require_capacity
from hearsay.bench.cases import order
from hearsay.bench.containers import build_images, require_containers
from hearsay.bench.latency import Bench, measure_all
from hearsay.bench.request import Options, parse_request
from hearsay.terminal.console import open_console
from hearsay.terminal.delayed_progress import DelayedProgress
from protocol.errors import EXIT_SIGNAL, BadInput, Interrupted
from protocol.host.benchmarking import VARIABLE
from protocol.host.extras import require_torch
from protocol.host.notes import note
from protocol.wording import count


def measure_latency(
    options: Options, out: Path | None, typed: Sequence[str], *, details: bool, as_json: bool
) -> int:
    """Run the latency benchmark, print its results, and return the exit code; raises BadInput or RunError.

    `typed` holds the command-line arguments, which are used to suggest a follow-up command.
    """
    request, listen = parse_request(options), options.listen
    launcher = ExternalLauncher(listen, secret=options.secret) if listen else LocalLauncher()
    require_torch()
    with _output_folder(out) as folder, Interrupt.caught() as interrupt:
        with suppress(Interrupted):  # the measurement then ends before its first run
            require_capacity(request, interrupt, is_local=not listen)
            require_containers(request, interrupt)
            build_images(request, folder, interrupt)
        if listen and any(wanted.may_use_gpus for wanted in request.experiments.values()):
            note(f"note: start devices on GPUs with {VARIABLE}=1, so that times include pending work")
        bench = Bench(request, folder, interrupt, launcher)
        what = f"measuring {count(request.repeats * len(request.cases), 'run')}"
        with DelayedProgress(open_console(stderr=True), what, len(order(request))) as progress:
            record = measure_all(bench, lambda _: progress.advance(1))
        if record.cases:
            if as_json:
                sys.stdout.write(record.model_dump_json() + "\n")
            print_bench(record, bench, open_console(stderr=as_json), details=details, typed=typed)
        else:
            sys.stderr.write("hearsay: interrupted before a run was finished; nothing was kept\n")
    return EXIT_SIGNAL + interrupt.number if interrupt.count else 0


@contextmanager
def _output_folder(out: Path | None) -> Iterator[Path]:
    """Create the output folder (default: `runs/bench-latency-<time>`); remove it again if it stays empty.

    Raises BadInput if the folder is not empty or cannot be created.
    """
    path = out or Path("runs") / f"bench-latency-{datetime.now():%Y%m%d-%H%M%S}"
    try:
        path = path.resolve()
        was_there = path.is_dir()
        if was_there and any(path.iterdir()):
            raise BadInput(f"--out {path}: the folder is not empty; name a new one")
        path.mkdir(parents=True, exist_ok=True)
    except (OSError, RuntimeError, ValueError) as error:
        raise BadInput(f"--out {path}: cannot be created ({error})") from error
    try:
        yield path
    finally:
        if not was_there and not any(path.iterdir()):
            path.rmdir()
