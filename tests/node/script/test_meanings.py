"""Devices warn if they differ in their labels, their vocabulary or the length of their loops."""

from types import SimpleNamespace

import pytest
import torch
from torch import nn

import hearsay
from node.script.checks.agreement import StartRecord, differences, unequal_lengths
from node.script.checks.meanings import meanings_of
from node.script.shard_record import MAX_FINGERPRINTS
from node.script.trainer_facts import TrainerFacts, joining_with
from node.transport.envelopes import INLINE_BYTES
from protocol.wire.notice import Notice, Position, Status
from tests.support.pretrained import SIZES
from tests.support.rehearsal import rehearse, scripted
from tests.support.scripts import all_warnings, train

EMPTY = StartRecord(round=0, has_checkpoint=False, loaded=(), data=frozenset())


def run(build, facts=lambda _: TrainerFacts(), **sections):
    def script(device):
        model = build(device)
        optimiser = torch.optim.SGD(model.parameters(), 0.1)
        with joining_with(facts(device)), hearsay.join(model, optimiser) as peer:
            train(peer, model, optimiser, device, range(4))

    return rehearse(scripted(radio={"kind": "ideal"}, **sections), script=script)


def compare(*modules, processors=(None, None)):
    """Return the warnings of two devices, which must be the same."""
    both = [EMPTY.model_copy(update={"meanings": one}) for one in map(meanings_of, modules, processors)]
    first, second = (list(differences(own, other)) for own, other in (both, both[::-1]))
    assert first == second
    return first


def labelled(device):
    model = nn.Linear(4, 3)
    model.config = SimpleNamespace(id2label={device % 3: "ill", (device + 1) % 3: "well"})
    return model


def test_other_order_of_labels_is_named_in_the_first_report():
    found = run(labelled)
    [line] = set(all_warnings(found))
    assert line.startswith("the devices differ in config.id2label, so")
    assert found.reports[0][0].warnings == (line,)


def test_labels_may_differ_if_nothing_is_averaged():
    assert not all_warnings(run(labelled, aggregation={"kind": "none"}))


def test_order_of_a_vocabulary_matters_only_by_its_numbers():
    def compare_with(vocabulary):
        tokenizers = [SimpleNamespace(get_vocab=one.copy) for one in ({"a": 0, b"b": 1}, vocabulary)]
        return compare(nn.Linear(4, 3), nn.Linear(4, 3), processors=tokenizers)

    assert not compare_with({b"b": 1, "a": 0})
    assert "the tokenizer's vocabulary" in compare_with({b"b": 0, "a": 1})[0]


def llama(lora=None, **changes):
    from peft import LoraConfig, get_peft_model
    from transformers import LlamaConfig, LlamaForSequenceClassification

    config = LlamaConfig(**SIZES | {"vocab_size": 8, "id2label": {0: "ill", 1: "well"}} | changes)
    return get_peft_model(LlamaForSequenceClassification(config), LoraConfig(**lora or {}))


@pytest.mark.long
def test_labels_of_transformers_and_peft_are_named():
    assert "config.id2label, so" in compare(llama(), llama(id2label={0: "well", 1: "ill"}))[0]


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
        lambda _: nn.Linear(4, 3),
        lambda device: TrainerFacts(steps[device]),
        aggregation={"kind": "server", "server_trains": False},
    )
    assert ["40 and 90" in line for line in set(all_warnings(found))] == [True] * warns


def test_largest_record_fits_into_an_envelope():
    record = StartRecord(
        round=2**31,
        has_checkpoint=False,
        loaded=(-1.2345678901234567e-100,) * 7,
        data=frozenset(f"{k:08}" for k in range(MAX_FINGERPRINTS)),
        planned_steps=2**63,
        meanings=meanings_of(labelled(0), SimpleNamespace(get_vocab=dict)),
    )
    assert len(record.model_dump_json()) + len(Notice(Position(0), Status.STARTED).pack()) <= INLINE_BYTES
