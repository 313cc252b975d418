"""Encoders: their features, their use in training, prediction and export, and the choice of `init`."""

import json
import runpy
import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image

import hearsay
from hearsay.scaffold.table import table_experiment
from node.commands.describe import describe
from node.learning.model.model_file import save_model
from node.site.admission import cautions
from node.site.statistics import describe_statistics, released_summary
from node.workloads.data.datasets import forget_data, open_all
from node.workloads.encoders import hashing, signal
from node.workloads.encoders.advice import advise
from node.workloads.encoders.exported import save_encoder
from node.workloads.trained import build_untrained
from protocol.data.columns import ColumnCounts, agree_on_columns
from protocol.data.encoder import NUM_HASHES
from protocol.data.stored import DATA, StoredData
from protocol.errors import BadInput, PolicyRefusal
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.toml_file import dump, files_of_devices, load
from protocol.experiment.sections.learning import Data
from protocol.experiment.site_policy.checks import check_model, check_settings, with_allowed_columns
from protocol.experiment.site_policy.policy import SitePolicy
from tests.support.pretrained import tiny_bert, tiny_for_images
from tests.support.rehearsal import rehearse
from tests.support.runs import parameters

FILE = Path("experiment.toml")
FUNCTIONS = """
import numpy as np
from torch import nn

def spread(x, power=1):
    return np.stack([x.std((1, 2)) ** power, x.max((1, 2))], 1) * np.loadtxt("factor.txt")

def lengths(text):
    return [[len(one), one.count("e")] for one in text]

def colours(images):
    return images.mean((2, 3))

def fitted(x):
    return (x - x.mean(0)).reshape(len(x), -1)

def flat(x):
    return x.ravel()

def infinite(x):
    return np.full((len(x), 2), 1e300)

def network(sample_shape, num_classes):
    return nn.Sequential(nn.Conv1d(sample_shape[0], num_classes, 5), nn.AdaptiveAvgPool1d(1), nn.Flatten())
"""
FILLER = ["please", "help", "since", "today", "my", "the", "again", "still", "with", "about", "new", "last"]
TOPICS = {"billing": ["invoice", "refund", "charge"], "network": ["router", "signal", "outage"]}


def vibrations(seed=0, length=64, size=90):
    """Return tones of a random phase in noise, and their classes."""
    rng = np.random.default_rng(seed)
    y = rng.integers(2, size=size)
    angles = np.outer(0.6 + 1.5 * y + rng.normal(0, 0.1, size), np.arange(length))
    x = np.sin(angles + rng.uniform(0, 7, (size, 1))) + rng.normal(0, 0.3, (size, length))
    return x[:, None].astype("float32"), y


def tickets(seed=0, size=80):
    rng = np.random.default_rng(seed)
    labels = rng.choice(list(TOPICS), size)
    texts = [" ".join([*rng.choice(FILLER, 4), rng.choice(TOPICS[one])]) for one in labels]
    return pd.DataFrame({"body": texts, "priority": rng.normal(5, 2, size), "label": labels})


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    def describe_here(experiment):
        forget_data()
        return describe(experiment)

    monkeypatch.setattr("hearsay.scaffold.table.describe", describe_here)
    monkeypatch.setattr("hearsay.scaffold.encoder.advise", advise)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "own.py").write_text(FUNCTIONS)
    (tmp_path / "factor.txt").write_text("1")
    for site in range(2):
        x, y = vibrations(site)
        np.savez(f"windows-{site}.npz", x=x, y=y)
        tickets(site).to_csv(f"tickets-{site}.csv", index=False)
        tickets(site)[["body", "label"]].to_csv(f"texts-{site}.csv", index=False)
    rng = np.random.default_rng(0)
    for k in range(20):
        (tmp_path / "images" / "ab"[k % 2]).mkdir(parents=True, exist_ok=True)
        pixels = rng.integers(0, 100 + 150 * (k % 2), (20, 24, 3), dtype=np.uint8)
        Image.fromarray(pixels).save(f"images/{'ab'[k % 2]}/{k:02}.png")
    return tmp_path


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    root = tmp_path_factory.mktemp("encoders")
    return {
        "bert": tiny_bert(root / "bert"),
        **{kind: tiny_for_images(root / kind, kind) for kind in ("vit", "resnet")},
    }


@pytest.fixture
def init(folder):
    """Return a function that writes experiment.toml, and returns the experiment and what init says."""

    def run(name, *overrides):
        text, said = table_experiment(folder / name, "", overrides, folder)
        (folder / "experiment.toml").write_text(text)
        return load(folder / "experiment.toml"), said

    return run


def opened(experiment):
    forget_data()
    return open_all(experiment, "classes")


def stored_run(experiment, folder):
    """Return a run with random weights, and its probabilities for the first site's training features."""
    folder.mkdir()
    (first, *_), schema = opened(experiment)
    (folder / "experiment.toml").write_text(dump(experiment))
    (folder / DATA).write_text(StoredData(is_local=False, fingerprints=(), encoding=schema).model_dump_json())
    model = build_untrained(experiment, schema)
    generator = torch.Generator().manual_seed(0)
    model.parameters.add_(0.03 * torch.randn(len(model.parameters), generator=generator))
    for device in range(experiment.devices):
        save_model(model, folder / f"device-{device}.safetensors", {})
    samples = first.found.samples.encoded(schema.columns)
    x = samples.read(np.arange(len(samples)), 0)[0]
    return hearsay.load(folder), model.module.eval()(x).softmax(1).detach().numpy()


def test_signal_features_of_two_tones():
    angles = 2 * np.pi * np.arange(200) / 40
    x = np.stack([3 + 2 * np.sin(angles), np.cos(angles)])
    features = signal.encode([x])[0]
    assert features[:4] == pytest.approx([3, 0, np.log(2**0.5), np.log(0.5**0.5)], abs=1e-3)
    assert features[4:8] == pytest.approx([0, 0, np.log(2.5), np.log(2.5)], abs=1e-6)
    assert features[[8, 16]] == pytest.approx([1, 5])
    # The lag is a quarter of the period, so each of the two products is a correlation of 1.
    assert features[18:20] == pytest.approx([0, -2], abs=1e-6)
    # The frequency is in bin 5 of 100, and the bands start after the bins 0, 1, 4 and 8.
    assert features[20:].reshape(2, 16).argmax(1).tolist() == [2, 2]
    np.testing.assert_allclose(signal.encode([x.T])[0], features, atol=1e-9)


@pytest.mark.parametrize("shape", [(8,), (1, 9), (3, 2000), (40, 80)])
def test_flat_and_centred_windows_give_steady_features(shape):
    assert np.isfinite(signal.encode(np.full((2, *shape), 0.1))).all()
    x = np.random.default_rng(0).normal(size=(5, *shape))
    z = (x - x.mean(-1, keepdims=True)) / x.std(-1, keepdims=True)
    assert not signal.encode(z.astype("float32"))[:, : 2 * (z[0].size // shape[-1])].any()


def test_hashes_are_those_of_stored_models():
    from sklearn.utils import murmurhash3_32

    vector, empty = hashing.encode(["A", ""])
    expected = np.zeros(NUM_HASHES)
    for code in map(murmurhash3_32, (" a", "a ", " a ")):
        expected[abs(code) % NUM_HASHES] = np.sign(code) * 16 / 3**0.5
    np.testing.assert_allclose(vector, expected)
    assert not empty.any()


@pytest.mark.parametrize(
    ("name", "overrides", "encoder"),
    [
        ("windows-{device}.npz", [], "signal"),
        ("texts-{device}.csv", [], "hashing"),
        ("tickets-{device}.csv", ["data.text=body"], "hashing"),
    ],
)
def test_the_recipe_learns_from_vectors(init, name, overrides, encoder):
    experiment, said = init(name, *overrides, "rounds=12", "validation.verdict=false")
    assert (experiment.data.encoder, experiment.model.kind) == (encoder, "tabular")
    assert "data.encoder" in said
    assert experiment.pretrained_network is None
    simulated = load(FILE, ["runtime.clock=virtual", "training.evaluate=all"])
    assert rehearse(simulated).reports[0][-1].metrics["accuracy"] > 0.9


def other_arrays():
    rng = np.random.default_rng(0)
    x, y = vibrations()
    noise = rng.normal(size=(200, 2, 64))
    return {
        "one channel": (x[:, 0], y, "signal"),
        "channels last": (np.tile(x, (1, 3, 1)).swapaxes(1, 2), y, "signal"),
        "integers": ((1000 * x).astype("int16"), y, "signal"),
        "forecast": (noise, noise[:, 0, -1], "none"),
        "spectra": (noise[:, 0], noise[:, 0, 7] > 0, "none"),
        "short": (x[..., :8], y, "none"),
        "square": (x.reshape(-1, 8, 8), y, "none"),
        "pixels": ((50 * (x + 2.5)).clip(0, 255).astype("uint8"), y, "none"),
    }


@pytest.mark.parametrize("case", other_arrays())
def test_init_encodes_only_arrays_that_gain_by_it(init, case):
    x, y, encoder = other_arrays()[case]
    np.savez("a.npz", x=x, y=y)
    assert init("a.npz")[0].data.encoder == encoder


def test_init_uses_text_beside_other_columns_only_on_request(init):
    experiment, said = init("tickets-0.csv")
    assert not experiment.data.has_encoder
    assert 'run init again, and set data.text = ["body"]' in said
    tickets().assign(priority=tickets(1)["body"]).to_csv("two.csv", index=False)
    with pytest.raises(BadInput, match=r'has only texts.*data.text = \["body", "priority"\]'):
        init("two.csv")
    experiment, _ = init("two.csv", 'data.text=["body", "priority"]')
    assert opened(experiment)[1].form.shape == (2 * NUM_HASHES,)


def test_the_recommended_setting_finds_a_sole_text(init, models):
    for setting in f"data.encoder_model={models['bert']}", "data.encoder=hashing", "data.encoder=own:lengths":
        assert init("texts-0.csv", setting)[0].data.text == "body"
        with pytest.raises(BadInput, match="no such column"):
            init("tickets-0.csv", setting)


def test_init_names_the_files_of_an_encoder_as_containers_find_them(init, folder):
    tiny_for_images(folder / "vit", "vit")
    for name, value, written in ("encoder", "own:colours", "own.py:colours"), ("encoder_model", "vit", "vit"):
        init("images", f"data.{name}={value}")
        assert tomllib.loads(FILE.read_text())["data"][name] == f"./{written}"


def test_a_matrix_stays_a_table_if_it_has_gaps_or_a_schema(init, folder):
    x, y = vibrations()
    np.savez("m-0.npz", x=x[:, 0], y=y)
    stored_run(init("m-0.npz", "data.encoder=none")[0], folder / "run")
    assert not init("m-0.npz", f"data.schema_from={folder / 'run' / DATA}")[0].data.has_encoder
    x[5, 0, 5] = np.nan
    np.savez("m-1.npz", x=x[:, 0], y=y)
    assert not init("m-{device}.npz")[0].data.has_encoder


def test_init_inspects_the_site_that_this_host_has(init):
    experiment, _ = init("windows-{device}.npz")
    Path("windows-0.npz").unlink()
    assert advise(experiment).are_signals


def test_encoded_arrays_are_predicted_from_the_same_rows_as_raw_ones(init, folder):
    x, y = vibrations()
    run, expected = stored_run(init("windows-0.npz")[0], folder / "windows")
    pairs = torch.utils.data.TensorDataset(torch.tensor(x), torch.tensor(y))
    np.testing.assert_allclose(run.predict_proba(pairs), expected, atol=1e-4)
    np.savez("matrix.npz", x=x[:, 0], y=y)
    run, expected = stored_run(init("matrix.npz")[0], folder / "matrix")
    np.savetxt("rows.csv", x[:, 0], delimiter=",")
    np.testing.assert_allclose(run.predict_proba("rows.csv"), expected, atol=1e-4)
    pd.DataFrame(x[:, 0]).mask(lambda frame: frame > 1.5).to_csv("gaps.csv", index=False, header=False)
    with pytest.raises(BadInput, match="not finite"):
        run.predict("gaps.csv")


def test_a_later_run_starts_from_an_encoded_model(init, folder):
    stored_run(init("windows-{device}.npz")[0], folder / "run")
    init("windows-{device}.npz", f"model.start_from={folder / 'run'}", "validation.verdict=false")
    later = load(FILE, ["rounds=1", "training.learning_rate=1e-9", "runtime.clock=virtual"])
    found = rehearse(later).parameters
    saved = parameters(folder / "run")
    assert found.keys() == saved.keys()
    for name in saved:
        np.testing.assert_allclose(found[name], saved[name], atol=1e-6)


def test_init_recommends_a_pretrained_encoder_that_also_works_later(init, models):
    for name, model in ("images", models["vit"]), ("texts-0.csv", models["bert"]):
        experiment, said = init(name)
        assert experiment.pretrained_network is None
        assert "--set data.encoder_model=" in said
        later = load(FILE, [f"data.encoder_model={model}"])
        assert (later.data.encoder, later.model.kind) == ("pretrained", "tabular")
        assert files_of_devices(later)["data.encoder_model"] == model


@pytest.mark.parametrize(
    ("kind", "encoder"), [("own:network", "none"), ("cnn", "none"), ("vit", "none"), ("mlp", "signal")]
)
def test_the_encoder_gives_way_to_a_model_for_raw_samples(init, kind, encoder):
    init("windows-{device}.npz")
    later = load(FILE, [f"model.kind={kind}"])
    assert (later.data.encoder, later.has_verdict) == (encoder, True)


def test_naming_a_model_keeps_validation_and_verdict(init, models):
    experiment, _ = init("windows-{device}.npz", "model.kind=own:network")
    assert (experiment.data.encoder, experiment.has_verdict) == ("none", True)
    fine_tuned = ["model.kind=pretrained", f"model.name={models['bert']}"]
    experiment, _ = init("texts-{device}.csv", "data.text=body", *fine_tuned)
    assert (experiment.data.encoder, experiment.has_verdict) == ("none", True)
    init("texts-{device}.csv")
    assert load(FILE, fine_tuned).data.encoder == "none"


CASES = {
    "signal": ("windows-0.npz", []),
    "texts": ("texts-0.csv", []),
    "column": ("tickets-0.csv", ["data.text=body"]),
    "bert": ("tickets-0.csv", ["data.text=body", "data.encoder_model={bert}"]),
    "vit": ("images", ["data.encoder_model={vit}"]),
    "resnet": ("images", ["data.encoder_model={resnet}", "data.encoder_image_size=8"]),
    "own arrays": ("windows-0.npz", ["data.encoder=own:spread", "data.power=2"]),
    "own texts": ("tickets-0.csv", ["data.encoder=own:lengths", "data.text=body"]),
    "own images": ("images", ["data.encoder=own:colours", "data.image_size=8"]),
}


@pytest.mark.parametrize("case", CASES)
def test_predictions_and_later_runs_encode_as_training_did(init, folder, models, case):
    name, overrides = CASES[case]
    experiment, _ = init(name, *(one.format(**models) for one in overrides))
    run, expected = stored_run(experiment, folder / "run")
    assert expected[:, 0].std() > 1e-3
    np.testing.assert_allclose(run.predict_proba(name), expected, atol=1e-4)
    if name == "images":
        rows = [Image.open("images/a/02.png").copy()]
    elif name.endswith(".npz"):
        rows = vibrations()[0][1:2].tolist()
    else:
        rows = [tickets()["body"][1]] if case == "texts" else tickets()[1:2].to_dict("records")
    np.testing.assert_allclose(run.predict_proba(rows), expected[1:2], atol=1e-4)
    later, _ = init(name.replace("-0", "-1"), f"model.start_from={folder / 'run'}")
    assert later.data.options == experiment.data.options
    assert opened(later)[1].columns == opened(experiment)[1].columns


def test_a_pretrained_text_is_the_mean_of_its_own_tokens(init, models):
    from transformers import AutoModel, AutoTokenizer

    settings = ["data.text=body", f"data.encoder_model={models['bert']}", "data.standardise=false"]
    with Path("texts-0.csv").open("a") as file:
        file.write(f"{'long ' * 9},billing\n")
    experiment, said = init("texts-0.csv", *settings)
    assert "1 of 81 texts are truncated to the 40 tokens" in said
    [data], schema = opened(experiment)
    row = tickets()["body"].str.len().argmin()
    tokens = AutoTokenizer.from_pretrained(models["bert"])(tickets()["body"][row], return_tensors="pt")
    mean = AutoModel.from_pretrained(models["bert"])(**tokens).last_hidden_state.mean(1).detach()
    found = data.found.samples.encoded(schema.columns).read(np.array([row]), 0)[0]
    torch.testing.assert_close(found, mean / mean.norm())


def test_an_export_includes_its_encoder(init, folder):
    run, expected = stored_run(init("windows-0.npz")[0], folder / "run")
    run.save_model("export", 0)
    columns = json.loads((folder / "export/encoder.json").read_text())["columns"]
    x = runpy.run_path("export/encoder.py")["encode"](vibrations()[0])
    x = (x - [one["mean"] for one in columns]) / [one["deviation"] for one in columns]
    found = run.model()(torch.tensor(x).float()).softmax(1).detach()
    np.testing.assert_allclose(found, expected, atol=1e-4)
    run, _ = stored_run(init("windows-0.npz", "data.encoder=own:spread")[0], folder / "second")
    run.save_model("own", 0)
    assert (folder / "own/own.py").read_text() == FUNCTIONS


def test_vectors_are_computed_once_unless_the_encoder_changes(init, folder, monkeypatch):
    experiment, _ = init("windows-0.npz")
    monkeypatch.setattr(signal, "encode", None)
    opened(experiment)
    experiment, _ = init("windows-0.npz", "data.encoder=own:spread")
    before = opened(experiment)[1].columns[0].mean
    (folder / "factor.txt").write_text("3")
    assert opened(experiment)[1].columns[0].mean == pytest.approx(3 * before)


def test_another_crop_of_the_same_size_gets_its_own_vectors(init, folder):
    tiny_for_images(folder / "vit", "vit")  # its processor squeezes an image, and a size crops it
    experiments = [init("images", "data.encoder_model=vit", f"data.encoder_image_size={n}") for n in (0, 16)]
    squeezed, cropped = (opened(one)[1].columns[0].mean for one, _ in experiments)
    assert squeezed != cropped


def test_an_export_has_the_offsets_of_large_labels(init, folder):
    x, y = vibrations()
    np.savez("large.npz", x=x, y=1e9 + y + np.linspace(0, 1, len(y)))
    experiment, _ = init("large.npz")
    schema = open_all(experiment, "numbers")[1]
    save_encoder(experiment.data, schema, folder)
    assert json.loads(Path("encoder.json").read_text())["label_offsets"] == [pytest.approx(1e9)]


def test_messages_do_not_list_the_features_of_a_vector(init):
    (data, _), schema = opened(init("windows-{device}.npz")[0])
    assert not any("x[" in line for line in schema.notes)
    assert describe_statistics(data.summary, data).endswith("mean and variance of x")


@pytest.mark.parametrize(("num_scaled", "warns"), [(1, False), (5, True)])
def test_one_feature_of_a_vector_does_not_suggest_another_unit(num_scaled, warns):
    def site(factor):
        squares = [100 * factor**2] * num_scaled + [100] * (20 - num_scaled)
        return [
            ColumnCounts(name=f"x[{k}]", kind="numbers", num_filled=100, squares=one)
            for k, one in enumerate(squares)
        ]

    warnings = agree_on_columns([site(1), site(10)], Data(kind="table", encoder="signal"))[2]
    assert any("differ in scale" in line for line in warnings) == warns


def test_a_site_is_told_that_its_texts_are_used(init):
    [line] = cautions(init("tickets-{device}.csv", "data.text=body")[0], None)
    assert "texts in body" in line
    assert not cautions(init("windows-{device}.npz", "data.encoder=own:spread")[0], None)


def test_hashed_texts_send_no_statistics(init):
    data = opened(init("tickets-{device}.csv", "data.text=body")[0])[0][0]
    summary = released_summary(data, None, 1)
    assert [(one.name, one.total, one.squares, one.categories) for one in summary.columns[1:]] == [
        ("body", 0, 0, ())
    ]
    assert describe_statistics(summary, data).endswith("variance of priority; no values of body")


def test_a_site_policy_covers_encoders(init):
    experiment, _ = init("tickets-{device}.csv", "data.text=body")
    restricted = with_allowed_columns(SitePolicy(columns=["priority", "label"]), experiment)
    with pytest.raises(PolicyRefusal, match=r"data\.text = body is not listed"):
        opened(restricted)
    check_settings(SitePolicy(), experiment)
    downloading = load(FILE, ["data.encoder_model=owner/model@main"])
    assert downloading.pretrained_network.revision == "main"
    for check in check_settings, check_model:
        with pytest.raises(PolicyRefusal, match="downloads"):
            check(SitePolicy(), downloading)
        check(SitePolicy(allow=["downloads"]), downloading)
    with pytest.raises(PolicyRefusal, match=r"data\.encoder = own:lengths needs new or changed code"):
        check_model(SitePolicy(), load(FILE, ["data.encoder=own:lengths"]))


@pytest.mark.parametrize(
    ("name", "settings", "message"),
    [
        ("windows-0.npz", "data.encoder=own:fitted", "depends on other samples"),
        ("windows-0.npz", "data.encoder=own:flat", "return one row for each"),
        ("windows-0.npz", "data.encoder=own:infinite", "sample 0 has features of data.encoder that are not"),
        ("windows-0.npz", "data.encoder=hashing", "takes texts"),
        ("windows-0.npz", "data.encoder=signal model.kind=cnn", "gives vectors"),
        ("windows-0.npz", "data.encoder=pretrained", "needs data.encoder_model"),
        ("windows-0.npz", "data.encoder_model={vit}", r"data.encoder_model = .*give grey or RGB"),
        ("tickets-0.csv", "data.encoder=signal", "has no array x"),
        ("tickets-0.csv", "data.encoder=hashing", "data.text = text: .* no such column"),
        ("tickets-0.csv", "data.text=label data.label=label", "is also data.label"),
        ("tickets-0.csv", "data.text=body data.encoder_model={vit}", "name a model for text"),
        ("images", "data.encoder_model={bert}", "name a model for images"),
        ("images", "data.encoder=signal", "takes no images"),
    ],
)
def test_an_unsuitable_encoder_is_refused(init, models, name, settings, message):
    with pytest.raises(BadInput, match=message):
        init(name, *settings.format(**models).split())


def test_other_samples_are_refused(init, folder):
    run, _ = stored_run(init("windows-0.npz")[0], folder / "run")
    x, y = vibrations(length=65)  # which gives equally many features
    np.savez("windows-1.npz", x=x, y=y)
    with pytest.raises(BadInput, match=r"samples of shape \(1, 64\)"):
        run.predict(x)
    with pytest.raises(BadInput, match="sample 1 has values that are not finite"):
        run.predict(x[:2, :, :64] * np.array([1, np.nan])[:, None, None])
    with pytest.raises(BadInput, match=r"\(1, 64\) at device 0, but .*\(1, 65\) at device 1"):
        init("windows-{device}.npz")
    with pytest.raises(BadInput, match=r"model needs signal, .*\(1, 64\)"):
        init("windows-1.npz", f"model.start_from={folder / 'run'}")
    with pytest.raises(BadInput, match=r"data\.test_file: has samples of the shape \(1, 65\)"):
        init("windows-0.npz", "data.test_file=windows-1.npz")


def test_a_changed_pretrained_model_is_refused(init, folder):
    tiny_for_images(folder / "vit", "vit")
    run, _ = stored_run(init("images", "data.encoder_model=vit")[0], folder / "run")
    tiny_for_images(folder / "vit", "vit", image_mean=[0, 0, 0])
    with pytest.raises(BadInput, match="differ from those of the run"):
        run.predict("images")


def test_sound_files_get_their_remedy(init, folder):
    (folder / "sounds/dog").mkdir(parents=True)
    (folder / "sounds/dog/1.wav").touch()
    with pytest.raises(BadInput, match=r"has sound files.*npz"):
        init("sounds")


WORDS = [f"topic_{letter}" for letter in "abcdefghijklmnopqrstuvwxyz"]


@pytest.mark.parametrize(
    ("first", "second", "column", "are_listed"),
    [
        (WORDS, WORDS, "y", True),
        (WORDS, WORDS[1:], "y", False),
        (WORDS, WORDS, "patient", False),
        (*[[f"p{k}" for k in range(26)]] * 2, "y", False),
        (*[[f"Anna {one[-1].upper()}ell" for one in WORDS]] * 2, "speaker", False),
        (*[[f"王{chr(0x4E00 + k)}" for k in range(26)]] * 2, "speaker", False),
    ],
)
def test_init_lists_rare_classes_only_if_every_site_has_them(folder, first, second, column, are_listed):
    rng = np.random.default_rng(0)
    for site, names in enumerate((first, second)):
        pd.DataFrame({"a": rng.normal(size=12 * len(names)), column: 12 * names}).to_csv(
            f"{site}.csv", index=False
        )
    text, _ = table_experiment(folder / "{device}.csv", column, [], folder)
    experiment = with_overrides(tomllib.loads(text), [], source="")
    data = opened(experiment)[0][0]
    if are_listed:
        assert len(released_summary(data, None, 1).labels.values) == 26
    else:
        with pytest.raises(BadInput, match="look like identifiers"):
            released_summary(data, None, 1)
