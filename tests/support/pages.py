"""What the page of a run gets, with and without a server."""

import json
from contextlib import closing
from math import inf
from urllib.request import urlopen

from coordinator.page.documents import encode, frames_document, run_document
from coordinator.page.follower import Follower
from coordinator.results.log.events import Consensus
from protocol.experiment.resolve import parse
from protocol.experiment.toml_file import dump
from tests.support.builders import make_link, make_report
from tests.support.runs import RUN_WALL_S


def get_json(url):
    with urlopen(url, timeout=RUN_WALL_S) as answer:  # noqa: S310
        return json.load(answer)


def server_events(answer):
    """Yield the name and the data of each server-sent event in an open answer."""
    for line in answer:
        if line.startswith(b"event: "):
            yield line.split()[1].decode(), json.loads(next(answer).removeprefix(b"data: "))


def shown_by(follower):
    """Return the document of a run after all of its log, with its frames, and without its version."""
    while follower.advance(inf):
        pass
    document = run_document(".", follower) | {"frames": frames_document(follower), "version": 0}
    return json.loads(encode(document))


def shown(folder):
    """Return the same for a run that is read from its start."""
    with closing(Follower(folder, folder)) as follower:
        return shown_by(follower)


def write_run(folder, events=(), **settings):
    """Write the folder of a run of three devices; return its experiment."""
    experiment = parse({"devices": 3} | settings, source="test")
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "experiment.toml").write_text(dump(experiment))
    (folder / "events.jsonl").write_text("".join(f"{event.model_dump_json()}\n" for event in events))
    return experiment


def rounds_of(rounds, devices=range(3), **changes):
    """Yield the events of some rounds in which all devices hear each other, and send 100 bytes."""
    for round_ in rounds:
        for device in devices:
            links = {other: make_link(tx_j=0.25) for other in devices if other != device}
            yield make_report(device, round_, **({"links": links, "bytes_sent": 100} | changes))
        yield Consensus(round=round_, distance=1 / (round_ + 1), devices=len(devices))
