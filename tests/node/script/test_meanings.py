"""Devices name the buffers and the entries of a configuration in which they differ, and nothing else."""

import json
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import torch
from torch import nn

import hearsay
from node.script.checks.agreement import MAX_RECORD_BYTES, StartRecord, unequal_lengths
from node.script.checks.buffers import BufferSketch
from node.script.checks.meanings import MAX_ENTRIES, Meanings, OwnMeanings
from node.script.model import adopt
from node.script.shard_record import MAX_FINGERPRINTS
from node.script.trainer_facts import TrainerFacts, joining_with
from protocol.experiment.sections.learning import Model
from tests.support.pretrained import SIZES
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings, train

EMPTY = StartRecord(round=0, has_checkpoint=False, loaded=(), data=frozenset())


def drawn(seed, *shape):
    return torch.randn(*shape, generator=torch.Generator().manual_seed(seed))


def with_buffers(**buffers):
    model = nn.Sequential(nn.Linear(4, 3))
    for name, values in buffers.items():
        model[0].register_buffer(name, values, persistent=False)
    return model


def run(build, facts=lambda _: TrainerFacts(), **sections):
    def script(device):
        model = build(device)
        optimiser = torch.optim.SGD(model.parameters(), 0.1)
        with joining_with(facts(device)), hearsay.join(model, optimiser) as peer:
            train(peer, model, optimiser, device, range(4))

    return rehearse(scripted(radio={"kind": "ideal"}, **sections), script=script)


def compare(*modules, processors=(None, None)):
    """Return the warnings of two devices, which must be the same."""
    both = [
        OwnMeanings(adopt(*one[:1], Model()), one[1]).read() for one in zip(modules, processors, strict=True)
    ]
    sent = [StartRecord.model_validate_json(EMPTY.with_meanings(one).model_dump_json()) for one in both[::-1]]
    first, second = (list(a.differences(b.configuration, b.buffers)) for a, b in zip(both, sent, strict=True))
    assert first == second
    return first


def test_random_buffer_is_named_in_the_first_report():
    found = run(lambda device: with_buffers(projection=drawn(device, 8, 8), table=drawn(9, 8)))
    [line] = set(all_warnings(found))
    assert line.startswith("*.projection: buffers outside the state_dict differ")
    assert found.reports[0][0].warnings == (line,)


@pytest.mark.parametrize("sections", [{"model": {"local": ["0.prior"]}}, {"aggregation": {"kind": "none"}}])
def test_buffers_may_differ_if_they_are_local_or_nothing_is_averaged(sections):
    assert not all_warnings(run(lambda device: with_buffers(prior=drawn(device, 3)), **sections))


def test_buffer_that_the_first_steps_fill_may_differ():
    def remember(layer, inputs):
        layer.keys = inputs[0].clone()

    def build(_):
        model = with_buffers(keys=torch.zeros(8, 4))
        model[0].register_forward_pre_hook(remember)
        return model

    assert not all_warnings(run(build))


@pytest.mark.parametrize(
    "make",
    [
        lambda k: torch.full((28,), 1.0 + k),
        lambda k: torch.tensor(1.0 - 2 * k),
        lambda k: drawn(k, 500).argsort(),
        lambda k: torch.polar(torch.ones(16), drawn(k, 16)),
        lambda k: (1e4 * 50**k) ** -torch.linspace(0, 1, 32),
    ],
    ids=["constant", "sign", "permutation", "complex", "rotary base"],
)
def test_other_values_are_found(make):
    [line] = compare(*(with_buffers(table=make(k)) for k in range(2)))
    assert "*.table" in line


@pytest.mark.parametrize(
    ("name", "make"),
    [
        ("table", lambda k: drawn(0, 64, 64).to([torch.float32, torch.bfloat16][k])),
        ("table", lambda k: torch.full((99,), 0.3, dtype=[torch.float64, torch.bfloat16][k])),
        ("cos", lambda k: torch.arange(16.0 + 16 * k).cos()),
        ("future", lambda k: torch.full((4, 4), torch.finfo([torch.float32, torch.float16][k]).min).triu(1)),
        ("future", lambda k: torch.full((4, 4), [-torch.inf, -1e4][k]).triu(1)),
        ("padding_mask", lambda k: drawn(k, 32) > 0),
        ("k_cache", lambda k: drawn(k, 8)),
    ],
)
def test_rounding_caches_and_masks_cause_no_alarm(name, make):
    assert not compare(*(with_buffers(**{name: make(k)}) for k in range(2)))


def test_dataclass_of_a_plain_model_is_compared():
    @dataclass
    class Config:
        n_head: int
        out_dir: str
        head_dropout: float

    models = [with_buffers(), with_buffers()]
    for k, model in enumerate(models):
        model.config = Config(2 + k, f"out-{k}", k / 10)
    [line] = compare(*models)
    assert "differ in config.n_head, so" in line


def test_order_of_a_vocabulary_matters_only_by_its_numbers():
    def compare_with(vocabulary):
        tokenizers = [SimpleNamespace(get_vocab=one.copy) for one in ({"a": 0, b"b": 1}, vocabulary)]
        return compare(with_buffers(), with_buffers(), processors=tokenizers)

    assert not compare_with({b"b": 1, "a": 0})
    assert "the tokenizer's vocabulary" in compare_with({b"b": 0, "a": 1})[0]


def llama(lora=None, **changes):
    from peft import LoraConfig, get_peft_model
    from transformers import LlamaConfig, LlamaForSequenceClassification

    config = LlamaConfig(**SIZES | {"vocab_size": 8, "id2label": {0: "ill", 1: "well"}} | changes)
    return get_peft_model(LlamaForSequenceClassification(config), LoraConfig(**lora or {}))


@pytest.mark.long
@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ({"id2label": {0: "well", 1: "ill"}}, "config.id2label"),
        (
            {"rope_parameters": {"rope_type": "default", "rope_theta": 5e5}},
            "config.rope_parameters.rope_theta",
        ),
        ({"hidden_act": "gelu"}, "config.hidden_act"),
        ({"lora": {"lora_alpha": 32}}, "peft_config.default.lora_alpha"),
    ],
)
def test_entries_of_transformers_and_peft_are_named(changes, name):
    assert f"{name}, so" in compare(llama(), llama(**changes))[0]


@pytest.mark.long
def test_paths_versions_types_and_choices_of_training_cause_no_alarm():
    other = llama(
        {"lora_dropout": 0.2, "lora_alpha": 8.0},
        attention_dropout=0.3,
        use_cache=False,
        pad_token_id=2,
        max_position_embeddings=64,
        id2label={0: "LABEL_0", 1: "LABEL_1"},
        rope_parameters={"rope_type": "default", "rope_theta": 10_000, "added_later": 1},
        attn_implementation="eager",
    ).to(torch.bfloat16)
    other.config.update({"_name_or_path": "elsewhere", "transformers_version": "9", "dtype": "bfloat16"})
    assert not compare(llama(), other)


@pytest.mark.parametrize(
    ("steps", "warns"),
    [((111, 216), True), ((213, 216), False), ((3, 8), False), ((None, 216), False), ((None, None), False)],
)
def test_only_a_clearly_shorter_loop_is_named(steps, warns):
    records = [EMPTY.model_copy(update={"planned_steps": one}) for one in steps]
    assert bool(unequal_lengths(records, 5)) == warns


@pytest.mark.parametrize(("steps", "warns"), [((5, 90, 90), False), ((90, 40, 90), True)])
def test_base_station_compares_the_loops_of_its_clients_but_not_its_own(steps, warns):
    found = run(
        lambda _: with_buffers(),
        lambda device: TrainerFacts(steps[device]),
        aggregation={"kind": "server", "server_trains": False},
    )
    assert ["40 and 90" in line for line in set(all_warnings(found))] == [True] * warns


def test_record_of_release_0_6_is_still_compared(monkeypatch):
    def dump(record):
        old = record.model_dump(mode="json", include={"round", "has_checkpoint", "loaded", "data"})
        return json.dumps(old | {"round": 7})

    monkeypatch.setattr(StartRecord, "model_dump_json", dump)
    found = run(lambda device: with_buffers(table=drawn(device, 8)), lambda k: TrainerFacts(9 + 90 * k))
    [line] = set(all_warnings(found))
    assert "different rounds, 0 and 7" in line


def test_largest_record_fits_into_an_envelope():
    record = StartRecord(
        round=2**31,
        has_checkpoint=False,
        loaded=(-1.2345678901234567e-100,) * 7,
        data=frozenset(f"{k:08}" for k in range(MAX_FINGERPRINTS)),
        planned_steps=2**63,
    )
    meanings = Meanings(
        dict.fromkeys(map(str, range(MAX_ENTRIES)), "hash"),
        dict.fromkeys(map(str, range(40)), BufferSketch([[3]], (-1.234,) * 8)),
    )
    assert len(record.with_meanings(meanings).model_dump_json()) <= MAX_RECORD_BYTES
    assert len(EMPTY.with_meanings(meanings).buffers) >= 6
