"""Refusals and `auto` follow from what parts declare."""

from functools import reduce
from typing import Literal, get_args, get_origin

import numpy as np
import pytest

from coordinator.network.network import lay_out
from protocol.errors import BadInput
from protocol.experiment.base.condition import Not, comparison
from protocol.experiment.base.custom_component import CUSTOM, PART_KEYS
from protocol.experiment.base.trait import Trait
from protocol.experiment.checks import conflicts, traits
from protocol.experiment.checks.traits import PARTS, Part
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import ALSO_ACTIVE, NEEDS
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.resolve import parse
from protocol.experiment.sections.attacks import Attack
from protocol.experiment.sections.faults import Fault
from tests.support.rehearsal import rehearse
from tests.support.server_runs import minimum, quadratic

TABLES = {"attack": Attack, "fault": Fault}
KINDS = sorted(
    {part.key for part in PARTS if not (part.needs or part.breaks)}
    | {"aggregation.kind", "aggregation.rule", "aggregation.correction", "codec.kind", "radio.kind"}
)


def words(annotation):
    if get_origin(annotation) is Literal:
        return set(get_args(annotation))
    return set().union(*map(words, get_args(annotation)))


def values_of(key):
    """Return the words that a setting accepts."""
    section, _, name = key.partition(".")
    root, path = (TABLES[section], name) if section in TABLES else (Experiment, key)
    annotation = reduce(lambda inner, name: inner.model_fields[name].annotation, path.split("."), root)
    return words(annotation) | ({CUSTOM} if key in PART_KEYS else set())


@pytest.mark.parametrize("key", KINDS)
def test_every_kind_declares_its_traits(key):
    rows = [part.when for part in PARTS if part.when.startswith(f"{key} = ") and not part.only]
    assert {value for row in rows if " and " not in row for value in comparison(row)[1]} == values_of(key)


def test_conditions_name_only_existing_settings_and_values():
    """A misspelt value would never match, and so would silently drop a refusal."""
    texts = [text for part in PARTS for text in part.when.split(" and ")]
    compared = [comparison(text) if " " in text else (text, ()) for text in texts]
    compared += [item for conditions in NEEDS.values() for one in conditions for item in one.items()]
    for key, wanted in compared + [also[1:] for also in ALSO_ACTIVE.values()]:
        values = wanted.values if isinstance(wanted, Not) else wanted
        assert {value for value in values if value and isinstance(value, str)} <= values_of(key), key


def test_any_of_several_faults_is_refused():
    faults = [{"kind": kind, "devices": [1], "round": 1} for kind in ("slow", "kill", "mute")]
    with pytest.raises(BadInput, match=r"^f: fault\.kind = kill: needs a process for each device"):
        parse({"fault": faults, "transport": {"kind": "memory"}}, source="f")


def test_a_new_part_needs_no_exception(monkeypatch):
    settings = {"codec": {"kind": "fp8"}}
    assert parse(settings, source="f").correction == "exact_diffusion"
    biased = Part("codec.kind = fp8", "float32", breaks=(Trait.KEEPS_MEAN,))
    monkeypatch.setattr(traits, "PARTS", (*PARTS, biased))
    monkeypatch.setitem(traits.BROKEN_BY, Trait.KEEPS_MEAN, [biased])
    assert parse(settings, source="f").correction == "none"
    with pytest.raises(BadInput) as refused:
        parse(settings | {"aggregation": {"correction": "exact_diffusion"}}, source="f")
    assert str(refused.value) == (
        "f: aggregation.correction = exact_diffusion: needs symmetric mixing, so it cannot be combined "
        "with codec.kind = fp8 (reason: mathematics); set aggregation.correction = none, or set "
        "codec.kind = float32"
    )


@pytest.mark.parametrize("codec", [{"kind": "rotated"}, {"kind": "top_k"}, {"kind": "random_k"}])
def test_strong_outer_momentum_needs_messages_without_lag(codec):
    outer = {"correction": "outer", "step": 0.05}
    strong = outer | {"outer_momentum": 0.9}
    parse({"codec": codec, "aggregation": outer}, source="f")
    parse({"codec": {"kind": "rotated", "bits": 4}, "aggregation": strong}, source="f")
    with pytest.raises(BadInput, match=r"outer_momentum = 0\.9: needs messages without the delay"):
        parse({"codec": codec, "aggregation": strong}, source="f")


def test_unicast_is_implied_whatever_the_wording_of_the_refusal(monkeypatch):
    def reworded(experiment):
        return [refusal._replace(message="refused") for refusal in traits.find_unmet_needs(experiment)]

    monkeypatch.setattr(conflicts, "find_unmet_needs", reworded)
    table = {"codec": {"kind": "rotated"}, "graph": {"kind": "in_range"}}
    assert with_overrides(table, (), source="f").radio.cast == "unicast"


@pytest.mark.parametrize(
    ("table", "reason"),
    [
        ({"aggregation": {"kind": "tree"}, "radio": {"access": "csma"}}, "not implemented"),
        ({"codec": {"kind": "int8"}, "radio": {"kind": "analog"}}, "reason: physics"),
        ({"aggregation": {"correction": "exact_diffusion", "rule": "median"}}, "reason: mathematics"),
        (
            {"aggregation": {"kind": "server", "correction": "scaffold"}, "training": {"local_steps": 0}},
            "at least one local step.*reason: mathematics",
        ),
    ],
)
def test_refusal_has_its_kind_of_reason_and_stays_if_divergence_is_allowed(table, reason):
    with pytest.raises(BadInput, match=reason):
        parse(table | {"training": table.get("training", {}) | {"allow_divergence": True}}, source="f")


@pytest.mark.parametrize(
    "table",
    [
        {"aggregation": {"correction": "outer", "staleness_rounds": 2}, "radio": {"symmetric": False}},
        {"aggregation": {"correction": "outer", "outer_momentum": 0.9}, "codec": {"kind": "rotated"}},
        {"aggregation": {"correction": "outer", "outer_rate": 9}},
        {"codec": {"kind": "top_k"}},
    ],
    ids=str,
)
def test_settings_that_diverge_can_be_allowed(table):
    with pytest.raises(BadInput, match="diverge"):
        lay_out(parse(table, source="f"))
    lay_out(parse(table | {"training": {"allow_divergence": True}}, source="f"))


@pytest.mark.parametrize(
    ("aggregation", "training"),
    [
        ({"method": "gradient_tracking"}, {"momentum": 0.5}),
        ({"correction": "exact_diffusion"}, {"schedule": "cosine", "warmup_steps": 5}),
    ],
    ids=str,
)
def test_combination_without_a_proof_warns_and_reaches_the_minimum(aggregation, training):
    experiment = quadratic(
        rounds=40, aggregation={"kind": "gossip"} | aggregation, training={"learning_rate": 0.2} | training
    )
    warnings = list(lay_out(experiment).warnings(experiment))
    assert ["no proof" in line for line in warnings] == [True] * len(training)
    for x in rehearse(experiment).parameters.values():
        np.testing.assert_allclose(x, minimum(experiment), atol=0.01)
    assert parse({"training": {"schedule": "cosine"}}, source="f").correction == "none"  # auto needs a proof


def test_staleness_alone_is_enough():
    table = {"aggregation": {"staleness_rounds": 2}}
    assert not with_overrides(table, (), source="f").radio.symmetric
    with pytest.raises(BadInput, match=r"radio\.symmetric = true"):
        with_overrides(table | {"radio": {"symmetric": True}}, (), source="f")
