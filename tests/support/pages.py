"""What the page of a run gets, with and without a server."""

import json
from contextlib import closing
from math import inf
from urllib.request import urlopen

from coordinator.results.log.events import Consensus, Ended
from hearsay.dashboard.documents import encode, frames_document, run_document
from hearsay.dashboard.follower import Follower
from hearsay.sweeps.points.record import Numbers, PointRecord, SweepRecord, _cells
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import dump
from tests.support.builders import make_link, make_report
from tests.support.logs import STARTED
from tests.support.runs import RUN_WALL_S

PATIENT_SERVER = (
    "from hearsay.dashboard.serving import feed, server; "
    f"feed.CLOSING_WALL_S = server.CLOSING_WALL_S = {RUN_WALL_S}; "
    "from hearsay.cli.app import app; app()"
)
"""The `hearsay` command, whose server waits at its end for as long as a test may take."""


def below(url, path):
    """Return the URL of a path below the printed address of a dashboard, with its token."""
    root, _, token = url.partition("?")
    return f"{root}{path}{'&' if '?' in path else '?'}{token}"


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


def write_sweep(folder, accuracies):
    """Write a sweep over radio.snr_db and the seed.

    accuracies: (SNR, seed) -> the accuracy of each round, or "waiting", "running" or "failed".
    A run takes 1 J and 2 simulated seconds per round.
    """
    points = []
    for (snr_db, seed), values in accuracies.items():
        name = f"points/radio.snr_db={snr_db},seed={seed}"
        point = {"settings": {"radio.snr_db": snr_db, "seed": seed}, "folder": name}
        if values == "running":
            write_run(folder / f"{name}.0a1b.partial", [STARTED, *rounds_of([0], accuracy=0.0)])
        elif values == "failed":
            point |= {"state": "failed", "reason": "out of memory"}
        elif values != "waiting":
            rounds = len(values)
            events = [
                one
                for k, value in enumerate(values)
                for one in rounds_of([k], accuracy=value, loss=1 - value)
            ]
            write_run(
                folder / name, [STARTED, *events, Ended(how="finished", rounds=(rounds,) * 3, wall_s=1)]
            )
            (folder / name / "summary.json").write_text(json.dumps({"bytes_sent": 300 * rounds}))
            unknown = dict.fromkeys(("score_worst", "loss_mean", "consensus_distance", "packet_loss"))
            numbers = Numbers(score_mean=values[-1], joules=rounds, air_s=2 * rounds, wall_s=1, **unknown)
            point |= {"state": "finished", "numbers": numbers}
        points.append(PointRecord(**point))
    record = SweepRecord(
        name="snr", base={}, keys=("radio.snr_db", "seed"), points=points, cells=_cells(points)
    )
    (folder / "sweep.json").write_text(record.model_dump_json())
