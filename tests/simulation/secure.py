"""Secure runs in which every byte is overheard, and compared with what each device has learned by itself."""

from collections import defaultdict
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import combinations, product
from math import inf
from random import Random

import numpy as np

import hearsay
from hearsay.cli.join import join
from hearsay.fleet.issuing import invitation_file
from node.aggregation.secure.aggregator import ROUND_CALL
from node.aggregation.secure.masks import SCALE, Masks
from node.peers.neighbours import Peers
from node.rounds.averager import Averager
from protocol.errors import FrameError
from protocol.wire.deflate import inflate
from protocol.wire.frame import Kind
from protocol.wire.notice import Status, parse_notice
from protocol.wire.secure_sum import HEAD_WORDS, bucket_values
from tests.simulation.coordinated import Sites
from tests.simulation.drawing import DURATIONS_S
from tests.simulation.kernel import running
from tests.simulation.plan import ALL, COORDINATOR, Fault, Plan, merged
from tests.simulation.scripts import Scripts
from tests.simulation.sockets import Socket
from tests.simulation.standalone import Standalone

SECURE = {
    "rounds": 6,
    "graph": {"kind": "complete"},
    "aggregation": {"secure": True},
    "runtime": {"site_files": "local", "outage_wall_s": 25, "checkpoint_every": 2},
}
RUN_VALUES = 4
"""So many successive values do not occur in other bytes by chance."""
_begin_round, _end_round, _send = Averager.begin_round, Averager.end_round, Peers._send
_hide, _send_bytes, _join = Masks.hide, Socket.send, hearsay.join


def secure_plan(mode, *faults, seed=0, **settings):
    return Plan(mode, faults, merged(SECURE, settings), step_s=0.4, seed=seed)


class Eavesdropper:
    """A mixin for fleets. It replaces the tracers, which would make each update unique."""

    min_sites = {}  # noqa: RUF012  # by device; others have no policy
    on_share = staticmethod(lambda fleet, device, position: None)
    """Is called before a device sends a share or a partial sum."""

    def __init__(self, plan):
        super().__init__(plan)
        self.sent, self.frames, self.masks = [], [], []
        self.updates = defaultdict(lambda: defaultdict(dict))
        """Round -> device -> its different models before and after the local steps."""
        self.models = {}
        """The newest averager of each device."""
        self.rounds = defaultdict(dict)
        """Device -> round -> whether its sum has succeeded."""
        self._starts = {}
        for real in self.truth.substitutes:
            del self.substitutes[real]
        self.substitutes |= {
            (Averager, "begin_round"): self._begin_round,
            (Averager, "end_round"): self._end_round,
            (Peers, "_send"): self._send,
            (Masks, "hide"): self._hide,
            (Socket, "send"): self._send_bytes,
        }

    def policy_of(self, device):
        if device not in self.min_sites:
            return {}
        file = self.world.folder / f"policy-{device}.toml"
        file.write_text(f"min_sites = {self.min_sites[device]}")
        return {"site_policy": file}

    def final_models(self):
        return {device: one.model.x.detach().numpy().tobytes() for device, one in self.models.items()}

    def _begin_round(self, averager, round_):
        self._on_round(round_)
        self.models[averager.peers.device] = averager
        self._starts[id(averager)] = averager.model.x.detach().numpy().copy()
        return _begin_round(averager, round_)

    def _end_round(self, averager, round_, learned):
        device, thread = averager.peers.device, running.thread
        if learned.trained:
            own = averager.model.x.detach().numpy().copy()
            self.updates[round_][device][own.tobytes()] = self._starts[id(averager)], own
            thread.compute(self.plan.step_s * thread.world.random.uniform(0.8, 1.2))
        outcome = _end_round(averager, round_, learned)
        self.rounds[device][round_] = not outcome.is_discarded
        thread.world.note(f"device {device}", f"[round {round_}: {'discarded' * outcome.is_discarded}]")
        return outcome

    def _send(self, peers, devices, header, outgoing):
        if header.kind is Kind.NOTICE:
            notice = parse_notice(header.round, outgoing.payload, header.bucket)
            if notice.position.stage == 1 and notice.status is Status.WAITING and len(notice.values):
                self.on_share(self, peers.device, notice.position)
        reached = _send(peers, devices, header, outgoing)
        self.frames.append((header, outgoing.payload.copy()))
        return reached

    def _hide(self, masks, values, *, counts):
        share = _hide(masks, values, counts=counts)
        self.masks.append(share.view("<i8")[HEAD_WORDS:] - fixed_point(values) * counts)
        return share

    def _send_bytes(self, socket, data, *flags, **options):
        part = bytes(data)
        with suppress(FrameError):
            part = inflate(part, 2**24)
        self.sent.append(part)
        _send_bytes(socket, data, *flags, **options)


class SecureSites(Eavesdropper, Sites):
    """Sites with a coordinator."""

    def join(self, device):
        join(
            invitation_file(self.invitations, device),
            folder=self.site_folder(device),
            **self.policy_of(device),
        )


class SecurePeers(Eavesdropper, Standalone):
    """Sites without a coordinator; none is revoked, and each starts at most four times."""

    def program(self, device):
        return super().program(device, **self.policy_of(device))

    def _restart(self, device):
        if len(self.started[device]) < 4:
            self.start(device)


class SecureScripts(Eavesdropper, Scripts):
    """Scripts with a coordinator."""

    def __init__(self, plan):
        super().__init__(plan)
        self.substitutes[hearsay, "join"] = self._join_with_policy

    def _join_with_policy(self, *arguments, folder):
        device = next(one for one in self.devices if self.site_folder(one) == folder)
        return _join(*arguments, folder=folder, **self.policy_of(device))


FLEETS = {"sites": SecureSites, "standalone": SecurePeers, "scripts": SecureScripts}


def overhear(plan, min_sites=None, on_share=Eavesdropper.on_share):
    """Return a context in which a plan has run."""
    terms = {"min_sites": min_sites or {}, "on_share": staticmethod(on_share)}
    return type("Fleet", (FLEETS[plan.mode],), terms).run(plan)


def strike_within_sum(fault, bucket=0):
    """Return an `on_share` that applies a fault once, while the sum of its round is under way."""
    due = [fault]

    def strike(fleet, _device, position):
        if due and position == (fault.round + 1, ROUND_CALL, 1, bucket):
            fleet.later(0.0, fleet._apply, due.pop())
            running.thread.compute(0.01)

    return strike


def draw_secure(seed):
    """Return the arguments of `overhear` for a seed."""
    random = Random(seed)  # noqa: S311
    mode = list(FLEETS)[seed % len(FLEETS)]
    devices = range(random.choice((3, 4, 4)))
    settings = {"devices": len(devices), "graph": {"kind": random.choice(("complete", "complete", "ring"))}}
    settings["aggregation"] = {"final_average": random.random() < 0.5}
    if random.random() < 0.3:
        settings["aggregation"]["correction"] = "outer"
    if mode != "scripts" and random.random() < 0.5:
        settings["validation"] = {"fraction": 0.2}
    if has_buckets := random.random() < 0.4:
        settings["transport"] = {"bucket_bytes": 256}

    def draw_fault():
        kind = random.choice(("kill", "kill", "kill", "terminate", "power_off", "pause", "partition"))
        target = random.choice([*devices, *devices, *[COORDINATOR] * (mode == "sites")])
        if kind == "kill" and mode != "scripts" and random.random() < 0.3:
            target = ALL
        may_last = kind == "kill" and target in devices
        lasts_s = random.choice(DURATIONS_S + (inf,) * may_last)
        return Fault(kind, target, random.randrange(1, 6), lasts_s, round(random.uniform(0, 0.5), 3))

    faults = [draw_fault() for _ in range(random.choice((0, 1, 1, 2)))]
    on_share = strike_within_sum(draw_fault(), random.randrange(3) * has_buckets)
    plan = replace(secure_plan(mode, *faults, seed=seed, **settings), has_calls=random.random() < 0.5)
    permitting = random.choice(((), devices, devices, devices[1:]))
    return plan, dict.fromkeys(permitting, 3), on_share


def fixed_point(values):
    return np.rint(values.astype(np.float64) * SCALE).astype("<i8")


def all_updates(fleet):
    return [pair for some in fleet.updates.values() for own in some.values() for pair in own.values()]


def notices(fleet, status):
    """Yield the position and the values of each share or result of a round's sum."""
    for header, payload in fleet.frames:
        if header.kind is Kind.NOTICE:
            notice = parse_notice(header.round, payload, header.bucket)
            if notice.position[1:3] == (ROUND_CALL, 1) and notice.status is status and len(notice.values) > 1:
                yield notice.position, notice.values


def bucket_of(fleet, position):
    size = bucket_values(fleet.experiment.transport.bucket_bytes)
    return slice(position.bucket * size, (position.bucket + 1) * size)


def check_no_own_values(fleet):
    """No byte that any process sends has a run of a trained model or its update, as floats or integers."""
    sent = b"".join(fleet.sent)
    for start, own in all_updates(fleet):
        largest = int(np.abs(own - start)[:-RUN_VALUES].argmax())
        for values in (own, own - start):
            run = values[largest : largest + RUN_VALUES]
            assert run.tobytes() not in sent, "own values were sent"
            assert fixed_point(run).tobytes() not in sent, "own values were sent as integers"
    for part in fleet.sent:
        if part.startswith(b'{"kind":"report"'):
            assert b'"loss":null' in part, "a training loss was sent"
            assert b"validation_loss" not in part, "a validation loss was sent"
            assert b'"steps_hash":""' in part, "a hash of own values was sent"


def check_shares(fleet):
    """Shares and partial sums are uniform, and independent of the models and updates of their round."""
    pooled = defaultdict(dict)
    for position, values in notices(fleet, Status.WAITING):
        words = values.view("<i8")[HEAD_WORDS:]
        if not words.any():  # of a device that only passes on the result
            continue
        is_whole_sum = 3 <= values.view("<i8")[0] <= len(fleet.devices)  # for such a device at the root
        if not is_whole_sum:
            assert np.median(np.abs(words / 2.0**63)) > 2.0**-20, "a share is not masked"
            for device, updates in fleet.updates[position.round - 1].items():
                for start, own in updates.values():
                    pair = words / 2.0**63, (own - start)[bucket_of(fleet, position)]
                    pooled[device][words.tobytes()] = np.stack(pair)
    for pairs in pooled.values():
        words, updates = np.hstack(list(pairs.values()))
        # Six standard deviations of the correlation with independent numbers.
        assert abs(np.corrcoef(words, updates)[0, 1]) < 6 / np.sqrt(len(words)), "a share follows an update"


def check_masks(fleet):
    words = np.concatenate(fleet.masks)
    assert len(np.unique(words)) == len(words), "a mask was used twice"


def check_sums(fleet):
    """Each result is the mean of enough trained models, and an update is always summed with the same ones."""
    num_devices = len(fleet.devices)
    least = max(fleet.min_sites.get(device, num_devices) for device in fleet.devices)
    company, others = {}, {}
    for position, values in notices(fleet, Status.RESULT):
        updates, bucket = fleet.updates[position.round - 1], bucket_of(fleet, position)
        is_mean = partial(np.allclose, values.view("<f4"), rtol=2e-7, atol=1e-9)
        found = [
            (devices, keys)
            for size in range(least, num_devices + 1)
            for devices in combinations(sorted(updates), size)
            for keys in product(*(updates[device] for device in devices))
            if is_mean(np.mean([np.frombuffer(key, "<f4")[bucket] for key in keys], axis=0, dtype=np.float64))
        ]
        assert found, f"the result of {position} is no mean of {least} or more updates"
        devices, keys = found[0]
        for key in keys:
            assert company.setdefault(key, devices) == devices, "an update was summed over other devices"
            if len(found) == 1:  # full batches give updates that differ only by rounding
                assert others.setdefault((position.round, key), keys) == keys, "sums differ in some updates"


def check_secrecy(fleet):
    assert "Traceback" not in fleet.world.transcript
    check_no_own_values(fleet)
    check_shares(fleet)
    check_masks(fleet)
    check_sums(fleet)
