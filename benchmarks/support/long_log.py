"""Writes the folder of a long run that never took place: a ring of devices, with made-up numbers."""

import gzip
from collections.abc import Iterator
from math import exp
from pathlib import Path
from random import Random

from coordinator.results.log.events import Consensus, Edge, Ended, Started
from coordinator.results.log.parts import EVENTS, PARTS, part_file
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import dump
from protocol.host.storage.run_files import EXPERIMENT
from protocol.stored.version import write_format
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_device import LinkReport, Report, RoundCost, Stages

PACKETS = 79
ROUND_AIR_S = 2.65
VARIANTS = 7
"""Different reports of a device; building each one anew would take longer than reading it."""
EVALUATE_EVERY = 10


def write_run(folder: Path, num_devices: int, num_rounds: int) -> None:
    """Write a finished run, with a log that is rolled like that of a real one."""
    table = {"name": "long", "devices": num_devices, "rounds": num_rounds, "graph": {"kind": "ring"}}
    experiment = parse(table, source="long log")
    (folder / PARTS).mkdir(parents=True)
    write_format(folder)
    (folder / EXPERIMENT).write_text(dump(experiment), encoding="utf-8")
    text, number = bytearray(), 0
    for line in _lines(num_devices, num_rounds):
        text += line + b"\n"
        if len(text) >= experiment.log.roll_bytes:
            number += 1
            part_file(folder, number).with_suffix(".jsonl.gz").write_bytes(gzip.compress(text, 1))
            text.clear()
    (folder / EVENTS).write_bytes(text)


def _lines(num_devices: int, num_rounds: int) -> Iterator[bytes]:
    random, devices = Random(0), range(num_devices)  # noqa: S311
    edges = [
        Edge(devices=(k, (k + 1) % num_devices), weight=1 / 3, mean_snr_db=(22, 22), packet_loss=(0.05, 0.05))
        for k in devices
    ]
    yield pack(
        Started(
            run_id="long",
            num_parameters=10_026,
            payload_bytes=40_420,
            pids=tuple(devices),
            num_samples=(200,) * num_devices,
            positions_m=tuple((100 * random.random(), 100 * random.random()) for _ in devices),
            edges=tuple(edges),
            startup_wall_s=5.0,
        )
    )
    forms = [[_form(device, num_devices, random) for _ in range(VARIANTS)] for device in devices]
    for round_ in range(num_rounds):
        left = exp(-5 * round_ / num_rounds)
        for of_device in forms:
            loss = left * (2 + random.random() / 4)
            metrics = b'"accuracy":%r,"test_loss":%r' % (1 - loss / 3, loss)
            shown = b"" if (round_ + 1) % EVALUATE_EVERY else metrics
            yield of_device[round_ % VARIANTS] % (round_, loss, shown, (round_ + 1) * ROUND_AIR_S)
        yield pack(Consensus(round=round_, distance=left, devices=num_devices))
    yield pack(Ended(how="finished", rounds=(num_rounds,) * num_devices, wall_s=0.1 * num_rounds))


def _form(device: int, num_devices: int, random: Random) -> bytes:
    """Return a report with places for its round, loss, metrics and simulated clock."""
    links = {
        other % num_devices: LinkReport(
            packets_sent=PACKETS,
            packets_resent=0,
            attempts=1,
            packets_corrupted=(lost := random.randrange(8)),
            packets_lost=lost,
            bit_errors=3 * lost,
            **{name: random.random() / 10 for name in ("tx_air_s", "rx_air_s", "tx_j", "rx_j")},
        )
        for other in (device - 1, device + 1)
    }
    stages = {name: random.random() / 50 for name in Stages.model_fields}
    report = Report(
        run_id="long-20260101-000000-0000",
        device=device,
        round=0,
        loss=None,
        local_steps=5,
        bytes_sent=81_100,
        links=links,
        dropped={},
        cost=RoundCost(air_s=0, compute_air_s=0.32, slot_wait_air_s=0.3, compute_j=0.032, idle_j=0.0265),
        wall_s=sum(stages.values()),
        stages_wall_s=Stages(**stages),
    )
    line = pack(report).replace(b'"round":0,"loss":null', b'"round":%d,"loss":%r')
    return line.replace(b'"metrics":{}', b'"metrics":{%s}').replace(b'"air_s":0.0', b'"air_s":%r')
