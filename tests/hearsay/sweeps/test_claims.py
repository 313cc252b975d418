"""Claims on points: a living owner keeps its point, and that of a dead one is taken over."""

import json
import subprocess
import sys

import pytest

from hearsay.sweeps.points import claims as claims_module
from hearsay.sweeps.points.claims import CLAIMS, EXPIRY_WALL_S, Claims
from tests.support.runs import wait_until


@pytest.fixture
def clock(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(claims_module, "monotonic", lambda: now[0])
    return now


def rewrite(file, **fields):
    file.write_text(json.dumps(json.loads(file.read_text()) | fields))


def test_one_owner_at_a_time(tmp_path):
    with Claims.open(tmp_path) as first, Claims.open(tmp_path) as second:
        assert [first.take("a"), second.take("a"), second.take("b")] == [True, False, True]
        assert first.release("a")
        assert second.take("a")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("namespace", "is_taken"), [({}, True), ({"namespace": "another host"}, False)])
def test_process_ids_count_only_on_their_host(tmp_path, namespace, is_taken):
    with subprocess.Popen([sys.executable, "-S", "-c", ""]) as ended:
        pass
    with Claims.open(tmp_path) as first, Claims.open(tmp_path) as second:
        first.take("a")
        rewrite(tmp_path / CLAIMS / "a", pid=ended.pid, **namespace)
        assert second.take("a") is is_taken


def test_claim_expires_only_when_its_owner_is_silent(tmp_path, clock, monkeypatch):
    monkeypatch.setattr(claims_module, "TOUCH_WALL_S", 0.01)
    file, other = tmp_path / CLAIMS / "a", Claims(tmp_path / CLAIMS)
    with Claims.open(tmp_path) as owner:
        owner.take("a")
        for _ in range(3):
            assert not other.take("a")
            seen_ns = file.stat().st_mtime_ns
            wait_until(lambda seen_ns=seen_ns: file.stat().st_mtime_ns != seen_ns)
            clock[0] += 2 * EXPIRY_WALL_S
    silent = Claims(tmp_path / CLAIMS)  # nothing touches its claims
    assert silent.take("a")
    assert not other.take("a")
    clock[0] += EXPIRY_WALL_S - 1
    assert not other.take("a")
    clock[0] += 2
    assert other.take("a")
    assert not silent.release("a")
    assert file.exists()


def test_half_written_claim_expires(tmp_path, clock):
    (tmp_path / "a").touch()
    claims = Claims(tmp_path)
    assert not claims.take("a")
    clock[0] += EXPIRY_WALL_S + 1
    assert claims.take("a")
