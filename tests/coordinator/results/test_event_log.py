"""The event log: on a full disk, rolled, compressed and thinned."""

import gzip
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pytest

from coordinator.results.history import frames
from coordinator.results.history.history import history
from coordinator.results.log.event_log import (
    LOOK_BYTES,
    EventLog,
    drop_events,
    has_log,
    is_written,
    read_events,
    read_lines,
)
from coordinator.results.log.events import EVENT, Left, Transferred
from coordinator.results.log.real_totals import CoordinatorBytes
from coordinator.results.log.thinning import thin
from coordinator.results.sink import metrics_by_round
from protocol.errors import BadInput
from protocol.experiment.sections.runtime import Log

NUM_EVENTS = 100
ROLLING = Log(roll_bytes=4096)
"""A part has some 40 events."""


@contextmanager
def largest_file(num_bytes):
    """Limit the size of files that this process writes, as `ulimit -f` does."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (num_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def left(round_):
    return Left(device=0, rounds=round_, reason="x" * 50)


def rounds(events):
    return [event.rounds for event in events]


def test_events_wait_for_disk_space(tmp_path, capsys):
    with EventLog.create(tmp_path, Log()) as log:
        with largest_file(1010):  # in the middle of a line
            for round_ in range(NUM_EVENTS):
                log.append(left(round_))
            assert log.path.stat().st_size == 1010
            assert rounds(read_events(tmp_path)) == list(range(1010 // len(left(0).model_dump_json() + "\n")))
            log.write_rest()
        first, last = capsys.readouterr().err.splitlines()
        assert "File too large; events wait" in first
        assert f"File too large; {NUM_EVENTS - len(rounds(read_events(tmp_path)))} events are missing" in last
        log.append(left(NUM_EVENTS))
    assert rounds(read_events(tmp_path)) == list(range(NUM_EVENTS + 1))
    assert not capsys.readouterr().err


def test_log_reserves_space_for_parameters(tmp_path, capsys):
    with EventLog.create(tmp_path, Log()) as log:
        log.reserve(10**30)
        log.append(left(0))
        assert log.path.stat().st_size == 0
        assert "No space left on device" in capsys.readouterr().err
        log.reserve(0)
        log.append(left(1))
        assert rounds(read_events(tmp_path)) == [0, 1]


def test_reserved_space_is_used_at_the_end(tmp_path, capsys):
    with suppress(RuntimeError), EventLog.create(tmp_path, Log()) as log:
        log.reserve(10**30)
        log.append(left(0))
        raise RuntimeError
    assert rounds(read_events(tmp_path)) == [0]
    assert "events are missing" not in capsys.readouterr().err


def test_log_checks_disk_space_again(tmp_path):
    with EventLog.create(tmp_path, Log()) as log:
        log.append(left(0))
        log.reserve(10**30)
        size = 0
        while log.path.stat().st_size > size:
            size = log.path.stat().st_size
            log.append(left(1).model_copy(update={"reason": "x" * 100_000}))
        assert size == pytest.approx(LOOK_BYTES, abs=100_100)


def write_log(folder, numbers):
    with EventLog.create(folder, ROLLING) as log:
        for round_ in numbers:
            log.append(left(round_))
        assert is_written(folder)


def files(folder):
    return sorted(str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file())


def test_log_rolls(tmp_path):
    write_log(tmp_path, range(NUM_EVENTS))
    newest, *parts = files(tmp_path)
    assert parts == ["events/000001.jsonl.gz", "events/000002.jsonl.gz"]
    closed = b"".join(gzip.decompress((tmp_path / part).read_bytes()) for part in parts)
    assert closed + (tmp_path / newest).read_bytes() == b"".join(read_lines(tmp_path))
    assert rounds(read_events(tmp_path)) == list(range(NUM_EVENTS))


def test_reader_follows_rolling_log(tmp_path):
    has_ended = Event()
    write_log(tmp_path, [])
    with ThreadPoolExecutor(1) as pool:
        lines = pool.submit(list, read_lines(tmp_path, wait=lambda: not has_ended.is_set()))
        try:
            write_log(tmp_path, range(2000))
        finally:
            has_ended.set()
    assert rounds(map(EVENT.validate_json, lines.result())) == list(range(2000))


def test_death_while_log_rolls(tmp_path):
    write_log(tmp_path, range(NUM_EVENTS))
    (tmp_path / "events.jsonl").rename(tmp_path / "events/000003.jsonl")
    for draft in (".events.jsonl.0a0a0a0a", "events/.000003.jsonl.gz.0a0a0a0a"):
        (tmp_path / draft).touch()
    assert has_log(tmp_path)
    assert rounds(read_events(tmp_path)) == list(range(NUM_EVENTS))
    write_log(tmp_path, [NUM_EVENTS])
    assert rounds(read_events(tmp_path)) == list(range(NUM_EVENTS + 1))
    assert files(tmp_path) == ["events.jsonl", *(f"events/00000{k}.jsonl.gz" for k in (1, 2, 3))]


def test_recovery_keeps_the_lines_that_a_resume_has_counted(tmp_path):
    events = [Transferred(devices={0: CoordinatorBytes(1)}), left(0)] * 2
    lines = [event.model_dump_json().encode() + b"\n" for event in events]
    (tmp_path / "events").mkdir()
    (tmp_path / "events/000001.jsonl").write_bytes(b"".join(lines))
    with EventLog.create(tmp_path, Log(keep_every=10)):
        pass
    assert list(read_lines(tmp_path)) == lines


def test_rolling_log_stays_locked(tmp_path):
    with EventLog.create(tmp_path, ROLLING) as log:
        (tmp_path / "events").mkdir()
        log.path.rename(tmp_path / "events/000001.jsonl")
        assert is_written(tmp_path)
        with pytest.raises(BlockingIOError):
            write_log(tmp_path, [])


def test_log_that_cannot_roll_grows(tmp_path, capsys):
    (tmp_path / "events").touch()
    write_log(tmp_path, range(NUM_EVENTS))
    assert rounds(read_events(tmp_path)) == list(range(NUM_EVENTS))
    assert "cannot be rotated (File exists)" in capsys.readouterr().err


def test_events_are_dropped_from_parts(tmp_path):
    write_log(tmp_path, range(NUM_EVENTS))
    drop_events(tmp_path, lambda event: event.rounds < 20)
    write_log(tmp_path, range(20, NUM_EVENTS))
    assert rounds(read_events(tmp_path)) == list(range(NUM_EVENTS))


@pytest.mark.parametrize("is_deleted", [True, False])
def test_damaged_part(tmp_path, is_deleted):
    write_log(tmp_path, range(NUM_EVENTS))
    part = tmp_path / "events/000001.jsonl.gz"
    part.write_bytes(part.read_bytes()[:-20])
    if is_deleted:
        part.unlink()
    with pytest.raises(BadInput, match=r"000001\.jsonl\.gz: cannot be read"):
        list(read_events(tmp_path))


def leaves(value):
    """Return all numbers of nested totals."""
    if isinstance(value, dict):
        value = [item for _, item in sorted(value.items())]
    if isinstance(value, (list, tuple, set)):
        return [leaf for item in value for leaf in leaves(item)]
    if value is None or isinstance(value, bool):
        return [int(bool(value))]
    return leaves(vars(value)) if hasattr(value, "__dict__") else [value]


@pytest.mark.processes
def test_thinned_log_has_the_same_totals(whole_run):
    """Sums differ only by the order of additions."""
    lines = list(
        read_lines(whole_run("rounds=30", "radio.arq=selective_repeat", "training.evaluate_every=5").out)
    )
    lines[1] = lines[1].replace(b'"missing":""', b'"missing":"wall"')  # a report that is kept alone
    kept = [*thin(lambda: lines[:3], 10, 28), *thin(lambda: lines[3:], 10, 28)]
    thinned, whole = (history([EVENT.validate_json(line) for line in log]) for log in (kept, lines))
    kept_rounds = [9, 19, 24, 27, 28, 29]
    assert leaves(thinned.devices) == pytest.approx(leaves(whole.devices), rel=1e-12)
    table = frames.rounds(whole)
    expected = table[table["round"].isin(kept_rounds)].to_numpy()
    assert frames.rounds(thinned).query("round > 0").to_numpy() == pytest.approx(
        expected, rel=1e-12, nan_ok=True
    )
    metrics = [one for one in metrics_by_round(whole.events) if one["round"] in kept_rounds]
    assert leaves(list(metrics_by_round(thinned.events))) == pytest.approx(leaves(metrics), rel=1e-12)
