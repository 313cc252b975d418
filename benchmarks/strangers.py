"""Rounds while strangers flood all ports of a run, against rounds without: `python -m benchmarks.strangers`.

Connections take turns: idle, without a key, and with the replayed first message of a real handshake. That
message is right for the coordinator, and has a wrong key for the devices.
"""

import argparse
import os
import socket
from collections import deque
from itertools import cycle, islice, product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from time import monotonic, sleep

import zmq

from benchmarks.startup import pids_after_round, running, write_experiment
from benchmarks.support.goals import Goal, judge
from benchmarks.support.runs import environment
from coordinator.launch.takeover import CoordinatorState, state_file
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events, read_lines
from protocol.host.network.connections import use_key
from protocol.host.network.keys import JoinKey
from protocol.wire.messages.from_device import Report

LIMIT = 1.5
"""Largest allowed ratio of the median rounds."""
PHASE_WALL_S = 4.0
MAX_OPEN = 800
"""Connections that the strangers keep open."""
HELLO_BYTES = 64 + 2 + 200
"""Greeting of ZMTP 3.0, and the command HELLO of CurveZMQ with its header."""


def main() -> None:
    """Measure and print the ratio; exit with 1 if it exceeds its limit."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.strangers", description=__doc__)
    parser.add_argument("--repeats", type=int, default=5, help="interleaved repeats (default: %(default)s)")
    parser.add_argument("--rate", type=int, default=500, help="connections a second (default: %(default)s)")
    args = parser.parse_args()
    print(environment())
    with TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"], out = folder, Path(folder) / "run"
        with running("run", write_experiment(folder, 8), "--out", out, "--no-figure") as run:
            pids_after_round(out, 20, run)
            started = history(read_events(out)).started
            state = CoordinatorState.model_validate_json(state_file(started.run_id).read_bytes())
            assert state.join_key is not None
            ports = [int(url.rpartition(":")[2]) for url in (state.url, *started.addresses)]
            attempts = list(product((b"", greeting(b"NULL"), record_hello(state.join_key)), ports))
            ratios = []
            for _ in range(args.repeats):
                quiet_s, flooded_s = (median_round_wall_s(out, attempts, rate) for rate in (0, args.rate))
                ratios.append(flooded_s / quiet_s)
    judge([Goal("median round with strangers, against without", median(ratios), LIMIT)])


def greeting(mechanism: bytes) -> bytes:
    """Return the first bytes of a connection of ZMTP 3.0."""
    return b"\xff" + bytes(8) + b"\x7f\x03\x00" + mechanism.ljust(52, b"\0")


def record_hello(key: JoinKey) -> bytes:
    """Return what a device sends to its coordinator before the first answer of the handshake."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        zmq.Context() as context,
        context.socket(zmq.DEALER) as dealer,
    ):
        server.settimeout(PHASE_WALL_S)
        use_key(dealer, key, key.coordinator)
        dealer.connect(f"tcp://127.0.0.1:{server.getsockname()[1]}")
        with server.accept()[0] as peer, peer.makefile("rb") as received:
            peer.settimeout(PHASE_WALL_S)
            peer.sendall(greeting(b"CURVE"))
            return received.read(HELLO_BYTES)


def median_round_wall_s(out: Path, attempts: list[tuple[bytes, int]], rate_hz: int) -> float:
    """Open connections for one phase; return its median round. attempts: bytes to send, and to which port."""
    num_before, begun_s = sum(1 for _ in read_lines(out)), monotonic()
    opened, num_connections = deque[socket.socket](), round(rate_hz * PHASE_WALL_S)
    for number, (data, port) in enumerate(islice(cycle(attempts), num_connections)):
        sleep(max(0.0, begun_s + number / rate_hz - monotonic()))
        opened.append(socket.create_connection(("127.0.0.1", port), PHASE_WALL_S))
        opened[-1].sendall(data)
        if len(opened) > MAX_OPEN:
            opened.popleft().close()
    sleep(max(0.0, begun_s + PHASE_WALL_S - monotonic()))
    reached_hz, num_after = num_connections / (monotonic() - begun_s), sum(1 for _ in read_lines(out))
    for connection in opened:
        connection.close()
    events = islice(read_events(out), num_before, num_after)
    round_s = median(event.wall_s for event in events if isinstance(event, Report))
    print(f"{reached_hz:5.0f} connections a second: median round {1000 * round_s:.1f} ms")
    return round_s


if __name__ == "__main__":
    main()
