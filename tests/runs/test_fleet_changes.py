"""Sites that join late, are killed, and come back with new rows, as real processes."""

import json
import signal

import pytest

from tests.support.runs import LISTEN, node_arguments
from tests.support.sites import write_sites, write_table

pytestmark = [pytest.mark.processes, pytest.mark.long]

SETTINGS = ("rounds=40", "runtime.start_devices=2", "runtime.checkpoint_every=2", "data.allow_new_rows=true")


def test_late_site_is_killed_and_resumed_with_new_rows(hold, hearsay, node, tmp_path):
    file, table = write_sites(tmp_path), tmp_path / "site-0.csv"
    whole = table.read_text()

    def start(run, *devices):
        run.arguments = getattr(run, "arguments", None) or node_arguments(run)
        return [node([*run.arguments, "--device", str(device)]) for device in devices]

    def reach(run, round_, device):
        hold.after(round_)
        run.wait_until(
            lambda: any((e["device"], e["round"]) == (device, round_) for e in run.events("report"))
        )

    hold.after(3)
    run = hearsay(file, *SETTINGS, options=LISTEN)
    first = start(run, 1, 2)
    reach(run, 3, 1)
    table.write_text(whole.replace("rice", "oats", 1))
    [refused] = start(run, 0)
    assert 'data.classes = ["barley", "maize", "rice", "oats"]' in refused.communicate()[1]
    assert refused.returncode == 2
    table.write_text(whole.replace("loam", "peat", 1))
    [late] = start(run, 0)
    run.wait_until(lambda: run.events("joined"))
    reach(run, 13, 0)
    assert run.events("died") == []
    late.kill()
    run.wait_until(lambda: run.events("died"))
    assert run.events("died")[0]["reason"] == "its connection was closed"
    write_table(table, 30, seed=7)  # its checkpoint has the order of more rows
    first += start(run, 0)
    run.wait_until(lambda: run.events("data_changed"))
    reach(run, 21, 0)
    run.process.terminate()
    assert run.finish()[0] == 128 + signal.SIGTERM
    for process in first:
        process.communicate()

    write_table(tmp_path / "site-1.csv", 150, seed=8)
    hold.release()
    run = hearsay(file, *SETTINGS, options=(*LISTEN, "--resume"))
    start(run, 0, 1)
    code, stdout, stderr = run.finish()
    assert code == 0, stderr
    summary = json.loads(stdout)
    assert (summary["valid"], summary["rounds"]) == (True, 40)
    assert (summary["devices_absent"], summary["devices_lost"]) == ([2], [])
    assert summary["accuracy_min"] > 0.8
    assert any("soil (peat)" in warning for warning in summary["warnings"])
    assert [(e["device"], e["num_samples"]) for e in run.events("data_changed")] == [(0, 24), (1, 120)]
    assert run.events("resumed")[0]["round"] >= 20
    steps = [e["local_steps"] for e in run.events("report") if e["device"] == 0 and e["local_steps"]]
    assert steps[0] > steps[-1] == 1
