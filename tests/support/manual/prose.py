"""What the text around a command tells its reader to have, to do or to expect.

A function with `before` gets the reader and the line, and may return another line: with the name of a run in
place of a placeholder, or with ` &` for a command that waits. One with `after` gets the reader and the
output. Files are supplied only where a page speaks of the reader's own.
"""

import json
import os
import re
import shutil
import signal
from collections import defaultdict
from pathlib import Path
from tempfile import mkdtemp
from urllib.request import ProxyHandler, build_opener

import numpy as np
import pytest
from PIL import Image

from tests.support import pretrained
from tests.support.dictionaries import FIELDS, patients, write_dictionary, write_rows
from tests.support.leaf import write_leaf
from tests.support.manual.pages import text_of
from tests.support.manual.paper_table import check_table
from tests.support.runs import RUN_WALL_S, wait_until

BEFORE = defaultdict(dict)
AFTER = defaultdict(dict)


def before(page, *parts):
    return _register(BEFORE[page], parts)


def after(page, *parts):
    return _register(AFTER[page], parts)


def _register(table, parts):
    def register(action):
        assert not table.keys() & parts
        table.update(dict.fromkeys(parts, action))
        return action

    return register


def edit(name, old, new):
    text = Path(name).read_text()
    assert old in text, f"{name} has no {old}"
    Path(name).write_text(text.replace(old, new))


def newest_run():
    return max(Path("runs").iterdir(), key=lambda folder: folder.stat().st_mtime)


def join_sites(reader, invitations, devices):
    for device in devices:
        reader.run(f"hearsay join {invitations}/device-{device}.invitation --folder site-{device} &")


def go_to_site(invitation, *files):
    """Enter a new folder that has only an invitation and the site's files."""
    folder = mkdtemp(dir="..")
    for file in (invitation, *files):
        shutil.copy(file, folder)
    os.chdir(folder)


def start_sites(reader, invitations, devices, file="site-{}.csv"):
    """Let sites join, each from a folder of its own."""
    here = Path.cwd()
    for device in devices:
        go_to_site(f"{invitations}/device-{device}.invitation", file.format(device))
        reader.run(f"hearsay join device-{device}.invitation &")
        os.chdir(here)


def patients_of(device, label, num_rows=60):
    rows = patients(device, num_rows)
    return [
        {"age": row["age"], "level": row["level"], "ward": row["ward"], label: row["label"]} for row in rows
    ]


# Several pages


@before("docs/docker.md", "init --example script")
@before("docs/migrating.md", "init --example grpo")
@before("docs/networks.md", "init --example sites")
def enter_an_empty_folder(reader, line):
    os.chdir(mkdtemp(dir=".."))


@before("docs/consortium.md", "hearsay run")
@before("docs/fleet.md", "--out runs/first", "device-0.invitation --folder site-0\n", "site-1\n", "site-2\n")
@before("docs/slow-links.md", "hearsay run")
@before("docs/tutorial.md", "hearsay serve")
def open_another_terminal(reader, line):
    return f"{line} &"


@before("docs/bench.md", "experiment.toml --quick\n")
@before("docs/troubleshooting.md", "hearsay doctor")
def have_an_experiment(reader, line):
    reader.run("hearsay init")


# docs/bench.md


@before("docs/bench.md", "--quick -- python train.py")
def have_a_script_and_its_network(reader, line):
    reader.run("hearsay init own --example script")
    shutil.copy("own/train.py", "train.py")
    shutil.copy("own/experiment.toml", "network.toml")


# docs/clusters.md


@before("docs/clusters.md", "0.0.0.0:5555 --key", "alpha:5555 --key")
def share_a_disk(reader, line):
    return f"{line.replace('/shared/key', 'key')} &"


@after("docs/clusters.md", "0.0.0.0:5555 --key")
def wait_for_the_key(reader, output):
    reader.read_until("waiting for 8 x")


@after("docs/clusters.md", "alpha:5555 --key")
def start_the_other_devices(reader, output):
    line, _ = reader.terminals[-1]
    for _ in range(7):
        reader.run(line)
    reader.wait()


# docs/consortium.md


@before("docs/consortium.md", "init study")
def have_the_first_table(reader, line):
    os.chdir(mkdtemp(dir=".."))
    write_rows(Path("site-0.csv"), patients_of(0, "target", 199))


@before("docs/consortium.md", "hearsay invite")
def edit_the_draft(reader, line):
    file = Path("study/dictionary.json")
    draft = json.loads(file.read_text())
    assert draft["public"] is False
    [target] = [field for field in draft["fields"] if field["name"] == "target"]
    del target["shares"]
    file.write_text(json.dumps(draft | {"public": True}))


@before("docs/consortium.md", "--dry-run")
def go_to_the_second_hospital(reader, line):
    for device, num_rows in ((1, 172), (2, 30), (3, 85)):
        write_rows(Path(f"site-{device}.csv"), patients_of(device, "target", num_rows))
    start_sites(reader, "study/experiment.invitations", (0, 2, 3))
    go_to_site("study/experiment.invitations/device-1.invitation", "site-1.csv")


@before("docs/consortium.md", "hearsay predict")
def have_new_patients(reader, line):
    rows = [{name: row[name] for name in ("age", "level", "ward")} for row in patients(9)]
    write_rows(Path("patients.csv"), rows)


# docs/data.md


@before("docs/data.md", "--data leaf/")
def have_a_data_set_of_leaf(reader, line):
    write_leaf(Path("leaf/data/femnist/data"))


# docs/docker.md


@before("docs/docker.md", "--mount /disk/recordings")
def have_folders_to_mount(reader, line):
    Path("../results").mkdir()
    return line.replace("/disk/recordings", os.path.realpath(mkdtemp(dir="..")))


# docs/encoders.md


@before("docs/encoders.md", "data.text=body\n")
def have_tickets(reader, line):
    texts = {"billing": "my invoice number {} has a wrong sum", "login": "my password fails since {} days"}
    for device in range(2):
        rows = [
            {"body": texts[topic].format(50 * device + k), "topic": topic}
            for k in range(30)
            for topic in texts
        ]
        write_rows(Path(f"tickets-{device}.csv"), rows)


@before("docs/encoders.md", "all-MiniLM")
def replace_the_text_encoder(reader, line):
    """Save a tiny model in a folder of the same name, which takes the place of the download."""
    pretrained.tiny_bert(new_folder("sentence-transformers/all-MiniLM-L6-v2"))


@before("docs/encoders.md", "dinov2")
def have_photos(reader, line):
    pretrained.tiny_for_images(new_folder("facebook/dinov2-small"), "vit")
    draw = np.random.default_rng(0)
    for device in range(2):
        for name in ("rose", "tulip"):
            folder = new_folder(f"photos-{device}/{name}")
            for k in range(10):
                Image.fromarray(draw.integers(256, size=(16, 16, 3), dtype=np.uint8)).save(
                    folder / f"{k}.png"
                )


def new_folder(name):
    Path(name).mkdir(parents=True)
    return Path(name)


# docs/fleet.md


@before("docs/fleet.md", "hearsay predict")
def wait_for_the_run(reader, line):
    accuracy = re.search(r"test accuracy, mean\W+([\d.]+)", reader.wait())[1]
    assert f"a test accuracy of {float(accuracy):.2f}" in text_of("docs/fleet.md")


# docs/migrating.md


@before("docs/migrating.md", "distilgpt2")
def replace_the_language_model(reader, line):
    pretrained.tiny_llama(new_folder("distilbert/distilgpt2"))


# docs/networks.md


@before("docs/networks.md", "--relay-port")
def have_three_sites(reader, line):
    reader.run("hearsay init --example sites")
    return f"{line} &"


@after("docs/networks.md", "--relay-port")
def start_devices_by_hand(reader, output):
    line = reader.read_until("waiting for 3 x (.+)")[1]
    for device in range(3):
        reader.run(f"{line} --device {device} &")
    reader.wait()


@before("docs/networks.md", "hearsay relay")
def go_to_the_relay(reader, line):
    go_to_site("experiment.invitations/relay.key")
    return f"{line} &"


@after("docs/networks.md", "hearsay relay")
def stop_the_relay(reader, output):
    reader.read_until(reader.on_loopback("relaying at tcp://beta.example:7471"))
    press_ctrl_c(reader)


def press_ctrl_c(reader):
    _, process = reader.terminals[-1]
    process.send_signal(signal.SIGINT)
    reader.wait()


@before("docs/networks.md", "hearsay report")
def join_as_usual(reader, line):
    join_sites(reader, "experiment.invitations", range(3))
    reader.wait()


# docs/privacy.md


@before("docs/privacy.md", "--dictionary dictionary.json")
def have_tables_and_a_dictionary(reader, line):
    for device in range(3):
        write_rows(Path(f"site-{device}.csv"), patients_of(device, "outcome"))
    *features, label = FIELDS
    write_dictionary(Path("dictionary.json"), [*features, label | {"name": "outcome"}], public=True)


# docs/run-folder.md


@before("docs/run-folder.md", "jq -c")
def enter_a_run_folder(reader, line):
    if not shutil.which("jq"):
        pytest.skip("jq is not installed")
    reader.run("hearsay init")
    reader.run("hearsay run experiment.toml --out run")
    os.chdir("run")


@after("docs/run-folder.md", "jq -c")
def read_the_reports(reader, output):
    reports = [json.loads(line) for line in output.splitlines()]
    assert len(reports) == 8 * 2
    assert all(report["loss"] > 0 for report in reports)
    assert {report["device"] for report in reports if report["accuracy"]} == set(range(8))


# docs/scripts.md


@before("docs/scripts.md", "resume runs/NAME")
def stop_a_run(reader, line):
    """Let the copies wait after some rounds, so that SIGTERM cannot come too late."""
    step = "peer.step(loss)"
    wait = "if peer.round == 15: open(f'waits-{peer.device}', 'w').close(); __import__('signal').pause()\n"
    shutil.copy("train.py", "waiting.py")
    edit("waiting.py", step, wait + 8 * " " + step)
    reader.run("hearsay launch experiment.toml --out runs/NAME -- python waiting.py &")
    _, process = reader.terminals.pop()
    wait_until(lambda: len(list(Path().glob("waits-*"))) == 4, process)
    process.terminate()
    process.communicate(timeout=RUN_WALL_S)


@before("docs/scripts.md", "torchrun")
def prepare_for_torchrun(reader, line):
    edit("experiment.toml", "devices = 4", "")
    edit("train.py", "labels=y[~is_test])", 'labels=y[~is_test], file="experiment.toml")')
    edit("train.py", "device_seed()", 'device_seed(file="experiment.toml")')
    edit("train.py", "join(model, optimiser)", 'join(model, optimiser, file="experiment.toml")')


@before("docs/scripts.md", "runs/RUN_ID")
def name_the_run(reader, line):
    return line.replace("runs/RUN_ID", str(newest_run()))


# docs/site-policy.md

COORDINATOR = "../coordinator"


@before("docs/site-policy.md", "--dry-run")
def be_an_invited_site(reader, line):
    """Set up the sites of docs/fleet.md, which the page continues."""
    os.chdir(new_folder(COORDINATOR))
    reader.run("hearsay init --example sites")
    reader.run("hearsay invite --address alpha.example:7470")
    reader.run("hearsay run experiment.toml --out runs/first &")
    join_sites(reader, "experiment.invitations", (1, 2))
    go_to_site("experiment.invitations/device-0.invitation", "site-0.csv")


@before("docs/site-policy.md", "--site-policy policy.toml")
def ask_for_manual_approval(reader, line):
    policy = Path("policy.toml")
    policy.write_text('adopt = "manual"\n' + re.sub(r"(?m)^adopt = .*\n", "", policy.read_text()))


@before("docs/site-policy.md", "--run ID")
def try_the_held_model(reader, line):
    shutil.copy("site-0.csv", "new.csv")
    return line.replace(
        "ID", re.search(r"held model +of run ([\w-]+)", reader.run("hearsay status model"))[1]
    )


@before("docs/site-policy.md", "--set rounds=0")
def join_with_new_rows(reader, line):
    reader.wait()
    shutil.copy(f"{COORDINATOR}/site-1.csv", "new-0.csv")
    edit("policy.toml", '"site-0.csv",', '"site-0.csv", "new-0.csv",')
    reader.run("hearsay join device-0.invitation --folder model &")
    os.chdir(COORDINATOR)
    for device in (1, 2):
        shutil.copy("site-0.csv", f"new-{device}.csv")
    join_sites(reader, "experiment.invitations", (1, 2))


# docs/slow-links.md


@before("docs/slow-links.md", "hearsay invite")
def have_texts(reader, line):
    pretrained.tiny_llama(new_folder("distilbert/distilgpt2"), max_position_embeddings=512)
    for device in range(3):
        Path(f"site-{device}.txt").write_text(f"This is the text of site {device}. " * 400)


@before("docs/slow-links.md", "hearsay join")
def join_with_the_other_sites(reader, line):
    join_sites(reader, "experiment.invitations", (1, 2))
    shutil.copy("experiment.invitations/device-0.invitation", ".")


# docs/studies.md


@after("docs/studies.md", "hearsay export")
def compare_the_table_with_the_export(reader, output):
    assert len(check_table(Path.cwd())) == 6  # three variants at two SNRs


# docs/tutorial.md


@after("docs/tutorial.md", "hearsay serve")
def open_the_dashboard(reader, output):
    _, process = reader.terminals[-1]
    url = re.search(r"http://127\.0\.0\.1:\d+\S*", process.stdout.readline())[0]
    with build_opener(ProxyHandler({})).open(url, timeout=RUN_WALL_S) as page:
        assert b"<html" in page.read()
    press_ctrl_c(reader)
