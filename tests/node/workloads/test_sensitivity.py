"""The premise of epsilon: replacing one sample moves a step's sum of gradients by at most two clip norms."""

from unittest.mock import Mock

import numpy as np
import pytest
import torch
from torch.nn.utils import parameters_to_vector

from coordinator.control.roster import Roster
from coordinator.network.network import lay_out
from node.builtin.agreed_data import agree_on_data
from node.learning.global_state.seeded import seeded
from node.learning.privacy.steps import private_steps
from node.learning.supervised import Classification
from node.workloads.data.datasets import forget_data, open_all, open_data
from node.workloads.trained import build_model
from node.workloads.trial import try_step
from protocol.data.epsilon_caveats import epsilon_caveats
from protocol.data.schema import agree
from protocol.data.stored import StoredData
from protocol.errors import BadInput
from protocol.experiment.files.resolve import parse
from protocol.wire.messages.from_device import Hello
from tests.support.dictionaries import write_dictionary
from tests.support.private_parts import NUM_SAMPLES

PARTS = "tests.support.private_parts"
KINDS = ("arrays", "unlabelled", "stacked", "lengths", "left padded", "augmented", "dicts", "tokens")
BODIES = ("linear", "dropout", "convolution")
BOUND = 2.001


def private(data, model, *, batch_size=NUM_SAMPLES, clip_norm=0.1, seed=1, secret=False):
    settings = {
        "devices": 1,
        "seed": seed,
        "aggregation": {"kind": "none"},
        "training": {"batch_size": batch_size},
        "privacy": {"noise_multiplier": 1.0, "clip_norm": clip_norm, "secret": secret},
    }
    return parse(settings | {"data": data, "model": model}, source="f")


def own(kind, body="linear", replaced=-1, scale=1.0, **settings):
    data = {"kind": f"{PARTS}:data", "options": {"form": kind, "replaced": replaced, "scale": scale}}
    return private(
        data,
        {"kind": f"{PARTS}:model", "options": {"body": body, "takes_tokens": kind == "tokens"}},
        **settings,
    )


def opened(experiment):
    forget_data()
    [data], schema = open_all(experiment, "classes")
    return data.share(schema).train, schema


def noisy_sum(experiment, *, tried=False):
    """Return the sum of the first step in clip norms; the seed fixes batch and noise."""
    (samples, schema), task = opened(experiment), Classification()
    if tried:
        try_step(experiment, samples, schema, checks=True)
    module = build_model(experiment, schema).module
    seeded_noise = {"privacy": experiment.privacy.model_copy(update={"secret": False})}
    steps = private_steps(experiment.model_copy(update=seeded_noise), module, len(samples), 0)
    steps.begin_round(0)
    with seeded(experiment.seed):
        steps.set_gradients(task, steps.draw(task, samples))
    total = parameters_to_vector(p.grad for p in module.parameters() if p.requires_grad) * steps.batch_size
    return total / experiment.privacy.clip_norm


@pytest.mark.parametrize(
    ("kind", "body"), [(kind, BODIES[(k + j) % 3]) for k, kind in enumerate(KINDS) for j in (0, 1)]
)
def test_sensitivity(kind, body):
    rng = np.random.default_rng([KINDS.index(kind), BODIES.index(body)])
    settings = {"seed": int(rng.integers(1000)), "clip_norm": float(rng.choice([0.01, 1.0]))}
    if (
        kind == "unlabelled"
    ):  # without the sample, the others get other masks of dropout, which reveal nothing
        body = body.replace("dropout", "linear")
    usual = noisy_sum(own(kind, body, **settings), tried=(KINDS.index(kind) - BODIES.index(body)) % 3 == 0)
    for scale in -30.0, 1e37:  # the second one overflows in the model
        other = noisy_sum(own(kind, body, int(rng.integers(3)) + 8, scale, **settings))
        # A sample that loses its label is removed, not replaced.
        assert 0 < (other - usual).norm() <= (BOUND / 2 if kind == "unlabelled" else BOUND)


@pytest.mark.parametrize("kind", ["one length", "rare lengths, mixup"])
def test_sensitivity_where_the_trial_sees_no_dependence(kind):
    usual = noisy_sum(own(kind), tried=True)
    assert 0 < (noisy_sum(own(kind, replaced=1, scale=-30.0)) - usual).norm() <= BOUND


@pytest.mark.parametrize("kind", ["lengths", "unlabelled"])
def test_samples_have_the_gradients_that_they_have_alone(kind):
    """The clip norm is too large to act, so the sum is that of plain backward passes."""
    experiment = own(kind, "convolution", clip_norm=1e3)
    (samples, schema), task = opened(experiment), Classification()
    module, plain = (build_model(experiment, schema).module for _ in range(2))
    singles = (samples.batch(torch.tensor([k])) for k in range(NUM_SAMPLES))
    losses = torch.stack([task.loss(plain, one) for one in singles if one.y >= 0])
    (losses.sum() / NUM_SAMPLES).backward()
    steps = private_steps(experiment, module, NUM_SAMPLES, 0)
    steps.privacy = steps.privacy.model_copy(update={"noise_multiplier": 0.0})
    torch.testing.assert_close(steps.set_gradients(task, steps.draw(task, samples)), losses.detach().mean())
    torch.testing.assert_close([p.grad for p in module.parameters()], [p.grad for p in plain.parameters()])


@pytest.mark.parametrize("kind", ["stacked", "one length"])
def test_samples_of_one_shape_share_a_pass(kind):
    samples, rows = opened(own(kind))[0], torch.arange(5)
    torch.testing.assert_close(samples.isolated(rows, 3), [samples.batch(rows, 3)], rtol=0, atol=0)


@pytest.mark.parametrize("kind", ["mixup", "standardised"])
def test_collate_function_that_mixes_samples_is_refused(kind):
    with pytest.raises(BadInput, match="`collate` function that mixes samples"):
        noisy_sum(own(kind), tried=True)


def table(folder, first_row, *, secret=False, **settings):
    """Return an experiment whose table has numbers with gaps, dates with gaps, and categories."""
    rows = [
        f"{k / 10 if k % 2 else ''},{f'{13 + k % 9}/0{1 + k % 7}/2021' * bool(k % 3)},{'ab'[k % 2]},{k % 2}"
        for k in range(NUM_SAMPLES)
    ]
    for name, lines in ("train", [first_row, *rows[1:]]), ("test", rows):
        (folder / f"{name}.csv").write_text("\n".join(["dose,day,ward,label", *lines]))
    files = {"kind": "table", "file": str(folder / "train.csv"), "test_file": str(folder / "test.csv")}
    return private(files | settings, {"kind": "mlp", "hidden": [5]}, secret=secret)


def caveats(experiment, **privacy):
    """Return those of the experiment with secret noise."""
    update = {"privacy": experiment.privacy.model_copy(update={"secret": True} | privacy)}
    return epsilon_caveats(experiment.model_copy(update=update), opened(experiment)[1], [10, NUM_SAMPLES])


def test_dictionary_bounds_the_sensitivity_of_a_table(tmp_path):
    usual, other = "0.5,20/01/2021,a,0", "-5000,20/01/2021,b,1"
    fields = [
        {"name": "dose", "type": "number", "constraints": {"minimum": -9000, "maximum": 9000}},
        {"name": "ward", "type": "string", "constraints": {"enum": ["a", "b"]}},
        {"name": "label", "type": "integer", "constraints": {"enum": [0, 1]}},
    ]
    file = write_dictionary(tmp_path / "dictionary.json", fields, public=True)

    def sensitivity(**settings):
        return (
            noisy_sum(table(tmp_path, usual, **settings)) - noisy_sum(table(tmp_path, other, **settings))
        ).norm()

    assert sensitivity(ignore=["ward", "day"]) > BOUND
    assert caveats(table(tmp_path, other, secret=True, schema_from=str(file))) == ()
    assert 0 < sensitivity(secret=True, schema_from=str(file)) <= BOUND


def test_array_is_not_scaled_by_its_rows(tmp_path):
    def arrays(first, *, secret):
        x, y = np.random.default_rng(0).normal(size=(NUM_SAMPLES, 3)), np.arange(NUM_SAMPLES) % 2
        np.savez(tmp_path / "test.npz", x=x, y=y)
        x[0] = first
        np.savez(tmp_path / "train.npz", x=x, y=y)
        files = {"file": str(tmp_path / "train.npz"), "test_file": str(tmp_path / "test.npz")}
        return private({"kind": "table", **files}, {"kind": "mlp", "hidden": [5]}, secret=secret)

    def sensitivity(**settings):
        return (noisy_sum(arrays(0, **settings)) - noisy_sum(arrays(5000, **settings))).norm()

    assert 0 < sensitivity(secret=True) <= BOUND < sensitivity(secret=False)
    assert not opened(arrays(0, secret=True))[1].warnings
    [warning] = opened(arrays(5000, secret=True))[1].warnings
    assert warning.startswith("numbers far above 1 are not scaled in column 1,")


def test_run_that_began_with_statistics_keeps_them(tmp_path):
    """Private runs of earlier releases filled empty cells with the mean, and resume and predict with that."""
    experiment = table(tmp_path, "1,,a,0", ignore=["ward", "day"])
    former = experiment.privacy.model_copy(update={"secret": True, "statistics": "coordinator"})
    experiment = experiment.model_copy(update={"privacy": former})
    summary, network = open_data(experiment, "classes").summary, lay_out(experiment)
    schema = agree([summary], experiment.data)
    stored = StoredData(is_local=False, fingerprints=(summary.fingerprint,), encoding=schema)
    roster = Roster(experiment, "a-run", str(tmp_path), network, data_before=stored)
    *_, sent = roster.receive(b"0", Hello(pid=1, host="h"), 0.0)
    assert agree_on_data(Mock(), sent.message, summary) == schema
    assert schema.columns[0].fill > 0
    [caveat] = epsilon_caveats(experiment, schema, [1])
    assert caveat.endswith('set privacy.statistics = "local"')


def test_marks_of_seed_and_delta():
    experiment = own("arrays")
    assert caveats(experiment, delta=0.99 / NUM_SAMPLES) == ()
    seed, delta = caveats(experiment, secret=False, delta=1.01 / NUM_SAMPLES)
    assert seed.endswith("set privacy.secret = true")
    assert delta.endswith("set privacy.delta = 1e-3 or less")
