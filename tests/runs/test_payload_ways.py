"""The ways of large payloads in whole runs: the summary names them, and the results are the same."""

import json

import numpy as np
import pytest

from protocol.errors import EXIT_BAD_INPUT
from tests.support.runs import alive, events, parameters, wait_until
from tests.tools.chaos.one_host import METHODS

pytestmark = pytest.mark.processes

LARGE = ("devices=3", "rounds=30", "model.hidden=[1024]", "radio.kind=ideal")
"""Payloads of 119 kB."""


@pytest.fixture
def run(shell, small, tmp_path):
    """Return a function that runs the experiment with large payloads; it returns folder and output."""

    def run(name, *settings):
        overrides = [part for setting in (*LARGE, *settings) for part in ("--set", setting)]
        ended, stdout, stderr = shell("run", small, *overrides, "--no-figure", "--out", tmp_path / name)
        assert ended == 0, stderr
        return tmp_path / name, stdout + stderr

    return run


def test_summary_names_the_way(run):
    results = []
    for is_shared, way, words in (
        ("true", "shared_memory", "shared memory"),
        ("false", "tcp_aes_gcm", "AES"),
    ):
        out, text = run(way, f"transport.shared_memory={is_shared}")
        summary = json.loads((out / "summary.json").read_text())
        ways = summary["large_payload_bytes"]
        assert ways.keys() == {way, "tcp_curve"}
        assert sum(ways.values()) == 30 * 3 * 2 * 4 * summary["num_parameters"]
        assert events(out, "ended")[0]["large_payload_bytes"] == ways
        assert words in text
        results.append(parameters(out))
    np.testing.assert_equal(*results)


@pytest.mark.long
@pytest.mark.parametrize("method", METHODS)
def test_each_method_gives_the_same_bits_over_tcp(run, method):
    own = [f"{part}.{key}={value}" for part, keys in METHODS[method].items() for key, value in keys.items()]
    settings = ["model.hidden=[20000]", "codec.packet_bytes=512", "rounds=12"]  # chunks are large, too
    settings += ["training.batch_size=2", "training.evaluate_every=0"]
    settings += ["radio.kind=digital", "radio.tx_power_dbm=20", *own]
    shared, tcp = (run(name, *settings, f"transport.shared_memory={name}")[0] for name in ("true", "false"))
    assert "tcp_aes_gcm" in events(tcp, "ended")[0]["large_payload_bytes"]
    np.testing.assert_equal(parameters(shared), parameters(tcp))


@pytest.mark.long
@pytest.mark.parametrize("way", ["tcp_aes_gcm", "shared_memory"])
def test_device_returns_and_coordinator_is_replaced(hold, hearsay, small, tmp_path, monkeypatch, way):
    """Shared memory is in a folder here, as that of containers."""
    (folder := tmp_path / "payloads").mkdir()
    monkeypatch.setenv("HEARSAY_SHARED_MEMORY", str(folder))
    small.write_text(small.read_text() + '[[fault]]\nkind = "kill"\ndevices = [2]\nround = 5\n')
    settings = (*LARGE, "rounds=60", f"transport.shared_memory={str(way == 'shared_memory').lower()}")
    hold.after(8)
    first = hearsay(small, *settings)
    first.wait_until(lambda: first.events("returned"))
    hold.after(15)
    pids = first.wait_for_round(15)
    assert any(folder.iterdir()) == (way == "shared_memory")
    first.process.kill()
    first.process.wait()
    hold.after(20)
    second = hearsay(small, *settings, options=("--resume",))
    second.wait_for_round(20)
    hold.release()
    code, stdout, stderr = second.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (summary["rounds"], summary["devices_lost"]) == (60, [])
    assert summary["large_payload_bytes"].keys() >= {way}
    last = [report for report in second.events("report") if report["round"] == 59]
    assert [link["missing"] for report in last for link in report["links"].values()] == [""] * 6
    wait_until(lambda: not alive(pids) and not any(folder.iterdir()))


@pytest.mark.long
def test_folder_that_does_not_exist(hearsay, small, tmp_path, monkeypatch):
    monkeypatch.setenv("HEARSAY_SHARED_MEMORY", str(tmp_path / "nowhere"))
    run = hearsay(small)
    code, _, stderr = run.finish()
    assert code == EXIT_BAD_INPUT
    [line] = [line for line in stderr.splitlines() if not line.startswith("starting ")]
    assert "HEARSAY_SHARED_MEMORY = " in line
    assert not run.out.exists()
