"""The baseline of `benchmarks.networks`: sites that exchange frames of a given size over plain TCP."""

import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from time import monotonic

PORT = 7100


def exchange(site: int, addresses: list[str], frame_bytes: int, rounds: int) -> float:
    """Send a frame to all other sites in each round, and receive theirs; return the median round [s].

    Each site dials all others once stdin has a line, so that all of them listen by then.
    """
    frame, others = bytes(frame_bytes), addresses[:site] + addresses[site + 1 :]
    with ExitStack() as stack, ThreadPoolExecutor(2 * len(others)) as pool:
        listener = stack.enter_context(socket.create_server(("", PORT)))
        print("listening", flush=True)
        sys.stdin.readline()
        outbound = [stack.enter_context(socket.create_connection((address, PORT))) for address in others]
        inbound = [stack.enter_context(listener.accept()[0]) for _ in others]
        for connection in outbound:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        walls_s = []
        for _ in range(rounds):
            began_s = monotonic()
            sent = [pool.submit(connection.sendall, frame) for connection in outbound]
            sizes = pool.map(lambda one: len(one.recv(frame_bytes, socket.MSG_WAITALL)), inbound)
            assert set(sizes) == {frame_bytes}
            for sending in sent:
                sending.result()
            walls_s.append(monotonic() - began_s)
    return median(walls_s[1:])


def main(site: str, frame_bytes: str, rounds: str, *addresses: str) -> None:
    """Run one site, and print its median round."""
    print(exchange(int(site), list(addresses), int(frame_bytes), int(rounds)))
