"""A neighbour that dials just before its admission waits for it, but gets in only by it."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
import zmq

from protocol.host.network.connections import Keys, _Guard, new_key_pair

KEY = new_key_pair().public


@pytest.fixture
def guard():
    with zmq.Context() as context, context.socket(zmq.ROUTER) as server:
        guard = _Guard(server, 1000, Keys(expected={1: KEY}))
        guard.keys.admit({})
        with guard.monitor:
            yield guard


def test_an_expected_key_waits_for_its_admission(guard, monkeypatch):
    waits, wait = Event(), guard.keys._changed.wait
    monkeypatch.setattr(guard.keys._changed, "wait", lambda _: (waits.set(), wait(60)))
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(guard.judge, bytes.fromhex(KEY), b"host")
        assert waits.wait(30)
        guard.keys.admit({"1": KEY})
        assert answer.result(30) == (b"200", "1")


def test_without_admission_it_is_refused_but_only_strangers_are_reported(guard, monkeypatch):
    monkeypatch.setattr("protocol.host.network.connections.EXPECTED_WALL_S", 0.0)
    assert guard.judge(bytes.fromhex(KEY), b"neighbour") == (b"300", "")
    assert guard.judge(bytes(32), b"stranger") == (b"300", "")
    assert guard.refused == {"with an unknown key from stranger": 1}


def test_after_a_wait_in_vain_no_handshake_waits_until_the_next_admission(guard, monkeypatch):
    keys, waits = guard.keys, []
    keys.expected[2] = other = new_key_pair().public
    monkeypatch.setattr(keys._changed, "wait_for", lambda holds, wall_s: waits.append(wall_s > 0) or holds())
    for key in (KEY, other, KEY):
        guard.judge(bytes.fromhex(key), b"host")
    keys.admit({"1": KEY})
    guard.judge(bytes.fromhex(other), b"host")
    assert waits == [True, False, False, True]
