"""What devices start from: loaded weights, data, and checkpoints."""

import copy
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn
from torch.distributed import checkpoint
from torch.distributed.checkpoint.state_dict import get_state_dict
from torch.utils.data import ConcatDataset, Dataset, StackDataset, Subset, TensorDataset

import hearsay
from hearsay.shards.fingerprint import fingerprint
from node.script.checks.agreement import Agreement, StartRecord, differences
from protocol.experiment.files.toml_file import load_for_script
from protocol.experiment.files.toml_text import Document
from tests.support.rehearsal import rehearse


def experiment(*settings):
    usual = {"devices": 3, "training": {"local_steps": 2}, "radio": {"kind": "ideal"}}
    return load_for_script(Document(usual), settings)


def network(seed, *more):
    torch.manual_seed(seed)
    return nn.Sequential(nn.Linear(8, 8), *more, nn.Linear(8, 2))


def train(model, optimiser, peer, steps):
    for step in steps:
        x = torch.randn(4, 8, generator=torch.Generator().manual_seed(10 * step + peer.device))
        optimiser.zero_grad()
        model(x).square().mean().backward()
        optimiser.step()
        peer.step()


def run(settings=(), *, before=lambda *_: None, after=lambda *_: None, layers=tuple, kind=torch.optim.SGD):
    def script(device):
        model = network(device, *layers())
        optimiser = kind(model.parameters(), 0.05)
        before(model)
        with hearsay.join(model, optimizer=optimiser) as peer:
            after(model, optimiser, peer)
            train(model, optimiser, peer, range(6))

    return rehearse(experiment(*settings), script=script)


def warnings_of(rehearsal):
    messages = [*(one for reports in rehearsal.reports.values() for one in reports), *rehearsal.done.values()]
    return {line for message in messages for line in message.warnings}


def load(model, *_, seed=9):
    model.load_state_dict(network(seed, *copy.deepcopy(model[1:-1])).state_dict())


@pytest.mark.parametrize(
    "settings",
    [
        "method=diloco",
        "method=sparseloco",
        "method=two_bits",
        "method=gradient_tracking",
        "method=fedavg codec.kind=rotated",
        "method=diloco codec.kind=rotated",
        "method=scaffold",
        "aggregation.method=push_sum",
        "graph.kind=random_pairs radio.kind=digital",
        "aggregation.staleness_rounds=1",
        "radio.kind=analog radio.analog.payload=differences",
    ],
)
def test_weights_loaded_after_join_equal_those_loaded_before(settings):
    late = run(settings.split(), after=load)
    np.testing.assert_equal(late.parameters, run(settings.split(), before=load).parameters)
    assert not warnings_of(late)


def test_running_statistics_of_the_first_batch_are_an_update():
    late, early = (
        run(["method=fedavg"], layers=lambda: [nn.BatchNorm1d(8)], **{when: load})
        for when in ("after", "before")
    )
    np.testing.assert_equal(late.parameters, early.parameters)


@pytest.mark.parametrize("method", ["dpsgd", "fedavg", "two_bits"])
@pytest.mark.parametrize(
    "after",
    [
        lambda model, _, peer: peer.device or load(model),
        lambda model, _, peer: load(model, seed=5 + peer.device),
    ],
)
def test_different_weights_are_named_in_the_first_report(method, after):
    [line] = run([f"method={method}"], after=after).reports[0][0].warnings
    assert "start from different weights" in line


@pytest.mark.parametrize("own_has_checkpoint", [False, True])
@pytest.mark.parametrize("other_has_checkpoint", [False, True])
def test_weights_from_a_checkpoint_may_differ(own_has_checkpoint, other_has_checkpoint):
    own = StartRecord(round=0, has_checkpoint=own_has_checkpoint, loaded=(1.0,), data=frozenset())
    other = StartRecord(round=0, has_checkpoint=other_has_checkpoint, loaded=(2.0,), data=frozenset())
    assert len(list(differences(own, other))) == (0 if own_has_checkpoint or other_has_checkpoint else 1)


def test_personal_layers_may_differ():
    def after(model, _, peer):
        load(model)
        nn.init.constant_(model[1].weight, peer.device)

    assert not warnings_of(run(['model.local=["1"]'], after=after))


class Augmenting(Dataset):
    """Keeps the names of its files."""

    def __init__(self, order, folder="a"):
        self.files = [(Path(folder, f"{k}.png"), k % 3) for k in order]

    def __len__(self):
        return len(self.files)

    def __getitem__(self, index):
        raise AssertionError


def hugging_face(order):
    return pytest.importorskip("datasets").Dataset.from_dict({"n": order}).with_transform(pytest.fail)


@pytest.mark.parametrize(
    "build",
    [
        list,
        np.array,
        Augmenting,
        lambda order: torch.eye(100)[order].bfloat16(),
        lambda order: np.array([f"text {k}" for k in order]),
        lambda order: [{"tokens": [k, 1], "x": torch.ones(2)} for k in order],
        lambda order: {"x": np.ones(100), "y": np.array(order)},
        lambda order: pd.DataFrame({"a": order, "b": "word"}),
        lambda order: TensorDataset(torch.ones(100), torch.tensor(order)),
        lambda order: StackDataset(x=torch.tensor(order)),
        lambda order: Subset(Augmenting(range(100)), order),
        lambda order: ConcatDataset([Augmenting(order), Augmenting([1])]),
        pytest.param(hugging_face, marks=pytest.mark.long),
    ],
)
def test_fingerprint_shows_the_order(build):
    first, again, other = (
        fingerprint(build(np.random.default_rng(seed).permutation(100).tolist())) for seed in (0, 0, 1)
    )
    assert first == again != other


def test_fingerprint_ignores_folders_and_rounding():
    assert fingerprint(Augmenting(range(50), "here")) == fingerprint(Augmenting(range(50), "there"))
    x = np.random.default_rng(0).normal(size=(50, 9))
    assert fingerprint(x) == fingerprint(x * (1 + 1e-7))


def test_different_data_are_named():
    [line] = warnings_of(run(after=lambda _, __, peer: hearsay.shard(np.arange(30.0) + (peer.device == 2))))
    assert "gave hearsay.shard different data" in line


def test_one_device_may_split_further_data():
    def after(_, __, peer):
        for size in [30] if peer.device else [40, 30]:
            hearsay.shard(np.arange(float(size)))

    assert not warnings_of(run(after=after))


def test_sites_with_their_own_data_send_no_fingerprint(monkeypatch):
    sent = []
    monkeypatch.setattr(Agreement, "announce", lambda _, own: sent.append(own.data))
    run()
    assert sent == [set()] * 3


@pytest.mark.parametrize("is_site", [True, False])
def test_invited_sites_send_no_fingerprint_of_what_they_shard(monkeypatch, is_site):
    sent = []
    monkeypatch.setattr(Agreement, "announce", lambda _, own: sent.append(bool(own.data)))
    monkeypatch.setattr("node.host.process_info.ProcessInfo.is_site", is_site)
    run(after=lambda *_: hearsay.shard(np.arange(30.0)))
    assert sent == [not is_site] * 3


def test_checkpoints_of_different_rounds_are_named_and_a_common_one_can_be_found():
    saved = {}

    def save(model, optimiser, peer):
        for _ in range(2):
            train(model, optimiser, peer, range(4))
            saved[peer.device, peer.round] = peer.state_dict()

    def load_newest(_, __, peer):
        peer.load_state_dict(saved.get((peer.device, 4)) or saved[peer.device, 2])

    def load_common(_, __, peer):
        common = next(one for one in (4, 2) if peer.mean((peer.device, one) in saved) == 1)
        peer.load_state_dict(saved[peer.device, common])

    run(after=save)
    del saved[1, 4]
    assert "different rounds, 2 and 4" in run(after=load_newest).reports[1][0].warnings[0]
    assert not warnings_of(run(after=load_common))


@pytest.mark.filterwarnings("ignore:torch.distributed is")
@pytest.mark.parametrize("method", ["diloco", "two_bits", "sparseloco", "scaffold", "dpsgd"])
def test_distributed_checkpoint_continues_bit_for_bit(tmp_path, method):
    def save(model, optimiser, peer):
        train(model, optimiser, peer, range(5))
        state = peer.state_dict()
        if method == "dpsgd":  # as release 0.5 has stored it
            text, others = state["state"]
            state |= {"hearsay_format": 5, "state": text, "tensors": state["tensors"] | others}
        checkpoint.save({"peer": state}, checkpoint_id=tmp_path / str(peer.device))

    def resume(_, __, peer):
        checkpoint.load({"peer": peer}, checkpoint_id=tmp_path / str(peer.device))
        assert peer.round == 2

    whole, resumed = (run([f"method={method}"], after=after) for after in (save, resume))
    np.testing.assert_equal(resumed.parameters, whole.parameters)


def test_fingerprint_reads_no_lazy_mapping_and_no_cache(tmp_path):
    np.savez(tmp_path / "rows.npz", x=np.arange(50))
    data = Augmenting(range(50), "here")
    before = fingerprint(data)
    with np.load(tmp_path / "rows.npz") as data.file:
        data.cache = [1] + [None] * 49
    assert fingerprint(data) == before
    assert fingerprint(["<s>a</s>", "<s>b</s>"]) != fingerprint(["<s>b</s>", "<s>a</s>"])


@pytest.mark.parametrize(
    "edit",
    [
        lambda model, _, peer: [p.data.mul_(0.99 - 0.01 * peer.device) for p in model.parameters()],
        lambda model, _, peer: model[-1].weight.data.add_(0.01 * peer.device),
    ],
)
def test_edits_by_hand_belong_to_the_first_step(edit):
    assert not warnings_of(run(["method=diloco"], after=edit))


def test_state_before_the_first_step_starts_from_the_loaded_weights():
    def after(model, _, peer):
        load(model)
        peer.load_state_dict(peer.state_dict())

    np.testing.assert_equal(
        run(["method=diloco"], after=after).parameters, run(["method=diloco"], before=load).parameters
    )


def test_empty_step_of_get_state_dict_uses_up_no_correction():
    def parameters(save):
        def after(model, optimiser, peer):
            train(model, optimiser, peer, range(4))
            optimiser.zero_grad()
            save(model, optimiser)

        return run(["aggregation.correction=exact_diffusion"], after=after).parameters

    np.testing.assert_equal(parameters(get_state_dict), parameters(lambda *_: None))
