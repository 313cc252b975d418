"""Pretrained models: tiny random ones of the real classes, from their folder to the exported one."""

import json
import shutil

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from safetensors.torch import load_file

import hearsay
from coordinator.launch.resources import memory
from node.commands.describe import describe
from node.commands.survey import survey
from node.learning.model.frozen import _private
from node.workloads.data.datasets import open_all
from node.workloads.images.catalogue import IMAGE_SETS
from node.workloads.pretrained import weights
from node.workloads.pretrained.build import build_pretrained
from node.workloads.pretrained.images import ImageClassifier
from node.workloads.pretrained.library import load_tokenizer
from node.workloads.pretrained.texts import tokenise
from protocol.data.stored import read_schema
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import dump, files_copied, load
from tests.support.preloaded import TRANSFORMERS
from tests.support.pretrained import as_if_trained, tiny_bert, tiny_for_images, tiny_llama

CAUSAL = ("data.kind=sums", "task.kind=solutions")
TEXTS = [f"{word}, {k}" for k in range(30) for word in ("good", "плохо")]
LABELS = ["praise", "blame"] * 30


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    folder = tmp_path_factory.mktemp("models")
    tiny_llama(folder / "llama")
    tiny_bert(folder / "bert")
    for kind in "vit", "resnet":
        tiny_for_images(folder / kind, kind)
    return folder


@pytest.fixture
def setting(models, write, tmp_path, monkeypatch):
    """Return a function that gives the experiment with a tiny model."""
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    pd.DataFrame({"id": range(60), "review": TEXTS, "label": LABELS}).to_csv("reviews.csv", index=False)
    return lambda name, *more: load(write(f'devices = 2\nmodel.name = "{models / name}"'), more)


@pytest.mark.parametrize(
    ("name", "settings", "num_values"),
    [
        ("llama", CAUSAL, 2 * 2 * 8 * 64),
        ("llama", (*CAUSAL, "model.lora_rank=2", 'model.lora_layers=["1.mlp.up_proj"]'), 2 * 96),
        ("vit", (), 2 * 2 * 8 * 64 + 33 * 7),
        ("resnet", ("model.train=head",), 17 * 7),
        ("bert", ("model.train=head",), 33 * 32 + 33 * 2),
    ],
)
def test_x_holds_what_is_trained(setting, name, settings, num_values):
    first, second = (build_pretrained(setting(name, *settings), None) for _ in range(2))
    assert len(first.x) == num_values
    assert torch.equal(first.x, second.x)


def test_weights_are_converted_once_and_mapped(setting, models, monkeypatch):
    from transformers import AutoModelForCausalLM

    conversions = []
    monkeypatch.setattr(weights, "require_memory", lambda *_: conversions.append(1))
    _, model = (build_pretrained(setting("llama", *CAUSAL), None) for _ in range(2))
    assert len(conversions) == 1
    assert not [name for name in _private(model.frozen.tensors()) if name.endswith("weight")]
    plain, tokens = AutoModelForCausalLM.from_pretrained(models / "llama", dtype="float32"), torch.arange(9)
    torch.testing.assert_close(model.module(tokens[None]).logits, plain(tokens[None]).logits)


@pytest.mark.parametrize("train", ["lora", "head", "all"])
def test_exported_language_model_gives_the_same_logits(setting, tmp_path, train):
    from transformers import AutoModelForCausalLM, AutoTokenizer

    run = as_if_trained(setting("llama", *CAUSAL, f"model.train={train}"), tmp_path / "run")
    out = run.save_model("out", 1)
    tokens = AutoTokenizer.from_pretrained(out)("3 + 4", return_tensors="pt").input_ids
    logits = AutoModelForCausalLM.from_pretrained(out)(tokens).logits
    torch.testing.assert_close(logits, run.model(1)(tokens).logits, atol=1e-4, rtol=0)
    assert not torch.allclose(logits, run.model(0)(tokens).logits, atol=1e-2)
    with pytest.raises(BadInput, match="exists"):
        run.save_model(out)


@pytest.mark.parametrize(("name", "train"), [("vit", "lora"), ("resnet", "lora"), ("resnet", "all")])
def test_exported_image_model_agrees_with_predict(setting, tmp_path, name, train):
    from transformers import pipeline

    for k, pixels in enumerate(np.random.default_rng(0).integers(256, size=(30, 24, 24, 3), dtype=np.uint8)):
        (folder := tmp_path / "pets" / ("cat", "dog")[k % 2]).mkdir(parents=True, exist_ok=True)
        (image := Image.fromarray(pixels)).save(folder / f"{k}.png")
    experiment = setting(name, "data.kind=image_folder", "data.file=pets", f"model.train={train}")
    run = as_if_trained(experiment, tmp_path / "run")
    shutil.rmtree("pets")
    theirs = pipeline("image-classification", str(run.save_model("out")))(image)
    ours = run.predict_proba([image], "mean").iloc[0].to_dict()
    assert {one["label"]: one["score"] for one in theirs} == pytest.approx(ours, abs=1e-4)


def test_adapters_are_not_read_on_another_scale(setting, tmp_path):
    as_if_trained(setting("vit"), tmp_path / "run")
    describe(setting("vit", "model.start_from=run"))
    with pytest.raises(BadInput, match="settings of"):
        describe(setting("vit", "model.start_from=run", "model.lora_alpha=32"))


def test_built_in_images_fit(setting, tmp_path):
    run = as_if_trained(setting("vit"), tmp_path / "run")
    pixels = np.arange(0, 256, 4, dtype=np.uint8).reshape(8, 8)
    Image.fromarray(pixels).save("digit.png")
    of_pixels = run.predict_proba(pixels[None]).set_axis(["digit.png"])
    pd.testing.assert_frame_equal(run.predict_proba("digit.png"), of_pixels)
    plain, cifar = run.model(), IMAGE_SETS["cifar10"]
    rgb = np.tile(pixels, (1, 3, 1, 1))
    normalised = torch.from_numpy(cifar.normalise(rgb))
    logits = ImageClassifier(plain.network, plain.wanted, cifar)(normalised)
    torch.testing.assert_close(logits, plain(torch.from_numpy(rgb) / 255))
    with pytest.raises(BadInput, match="normalises them itself"):
        plain(normalised)


@pytest.mark.parametrize(
    "arguments",
    [
        "T, L",
        "list(zip(T, L))",
        "[dict(idx=1, sentence=t, label=y) for t, y in zip(T, L)]",
        "dict(text=T, y=L)",
    ],
)
def test_texts_of_a_function_become_tokens(setting, tmp_path, arguments):
    (tmp_path / "texts.py").write_text(
        f"import hearsay\nT, L = {TEXTS!a}, {LABELS}\ndef data(): return hearsay.Dataset({arguments})"
    )
    experiment = setting("llama", "data.kind=texts:data", "model.max_tokens=4")
    [opened], schema = open_all(experiment, "classes")
    x, y = opened.share(schema).train.whole()
    texts = load_tokenizer(experiment.model).batch_decode(x["input_ids"])
    assert {(t, schema.labels.classes[k]) for t, k in zip(texts, y, strict=True)} == {
        ("good", "praise"),
        ("пл", "blame"),
    }
    assert describe(experiment).num_parameters == 2048 + 64


def test_a_pair_is_not_guessed_and_tokens_are_only_padded(setting):
    model = setting("bert").model
    with pytest.raises(BadInput, match="several texts among id, review"):
        tokenise([{"id": "a17", "review": "good"}], model, "rows")
    x = tokenise([{"input_ids": [5, 6], "idx": 0}, {"input_ids": [7], "idx": 1}], model, "rows")
    assert (x["input_ids"].tolist(), x["attention_mask"].tolist()) == ([[5, 6], [7, 0]], [[1, 1], [1, 0]])


def test_two_columns_are_a_pair(setting):
    experiment = setting("bert", "data.kind=table", "data.file=reviews.csv", 'data.text=["review", "id"]')
    [opened], schema = open_all(experiment, "classes")
    row, tokens = opened.rows.train[0], opened.example(schema, 1)["input_ids"][0]
    assert tokens.tolist() == load_tokenizer(experiment.model)(TEXTS[row], str(row)).input_ids


@pytest.mark.processes
def test_a_table_of_texts_is_learned_and_comes_out(setting, tmp_path, commands):
    from transformers import pipeline

    data = "data.kind=table", "data.file=reviews.csv", "data.text=review", "data.partition=quantity"
    training = "training.optimiser=adamw", "training.learning_rate=0.01", "training.device_weights=samples"
    (tmp_path / "e.toml").write_text(dump(setting("bert", "rounds=3", *data, *training)))
    done = commands.run("run", "e.toml", "--out", "run", "--no-figure", cwd=tmp_path, preload=TRANSFORMERS)
    assert done.returncode == 0, done.stderr
    run = hearsay.load("run")
    assert run.predict("reviews.csv").tolist() == LABELS
    (tmp_path / "reviews.csv").unlink()
    (tmp_path / "new.txt").write_text("\n".join(TEXTS[:2]), encoding="utf-8")
    for rows in TEXTS[:2], "new.txt", pd.DataFrame({"review": TEXTS[:2]}), pd.Series(TEXTS[:2]):
        assert run.predict(rows).tolist() == LABELS[:2]
    with pytest.warns(UserWarning, match="1 of 2 texts are truncated to 40 tokens"):
        assert len(run.predict(["long " * 100, ""])) == 2
    [theirs] = pipeline("text-classification", str(run.save_model("out")))("good")
    ours = run.predict_proba(["good"], "mean")
    assert theirs == {"label": "praise", "score": pytest.approx(ours["praise"][0], abs=1e-4)}


@pytest.mark.parametrize(
    ("name", "settings", "words"),
    [
        ("absent", (), "no such folder"),
        (".", (), "has no config.json"),
        ("bert", CAUSAL, "name a causal"),
        ("vit", CAUSAL, "cannot continue text|has no tokenizer"),
        ("bert", (), "takes texts"),
        ("vit", ("data.kind=synthetic",), "takes images"),
        ("vit", ("model.image_size=24",), "does not take this size"),
        ("vit", ("model.max_tokens=24",), "only to classifiers of texts"),
        ("vit", ("model.revision=main",), "no revisions"),
        ("llama", (*CAUSAL, 'model.lora_layers=["q_prj"]'), "no layer 'q_prj'.*q_proj"),
        ("bert", ("data.kind=table", "data.file=reviews.csv"), "data.text = text.*no such column"),
    ],
)
def test_what_does_not_fit_is_one_line(setting, name, settings, words):
    with pytest.raises(BadInput, match=words) as caught:
        survey(setting(name, *settings))
    assert "\n" not in str(caught.value)


def test_code_of_a_model_is_never_run(setting, models, tmp_path):
    folder = shutil.copytree(models / "llama", tmp_path / "model")
    (folder / "own.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w')")
    config = json.loads((folder / "config.json").read_text())
    config["auto_map"] = {"AutoConfig": "own.Config", "AutoModelForCausalLM": "own.Model"}

    def build(**changes):
        (folder / "config.json").write_text(json.dumps(config | changes))
        return build_pretrained(setting(folder, *CAUSAL), None).module

    module = build(attn_implementation="eager")
    assert (module.use_kernels, module.config._attn_implementation) == (False, "sdpa")
    with pytest.raises(BadInput, match="never run"):
        build(model_type="own")
    with pytest.raises(BadInput, match="no weights that fit"):
        build(num_hidden_layers=3)
    (folder / "model.safetensors").rename(folder / "pytorch_model.bin")
    with pytest.raises(BadInput, match="pickles"):
        build()
    assert not (tmp_path / "ran").exists()


def test_too_little_memory_is_refused_without_opening_the_data_of_sites(setting, monkeypatch):
    experiment = setting("bert", "data.kind=table", "data.file=site-{device}.csv")
    found = survey(experiment)
    monkeypatch.setattr("protocol.host.memory.free_memory_bytes", lambda: 10**10)
    memory.require_memory(experiment, found)
    with pytest.raises(BadInput, match=r"2 devices need about .* 10.0 GB are free"):
        memory.require_memory(experiment, found.model_copy(update={"num_parameters": 10**9}))


def test_a_name_is_a_folder_if_there_is_one(write, tmp_path):
    file = write('model.name = "owner/model"')
    assert load(file).model.name == "owner/model"
    (tmp_path / "owner/model").mkdir(parents=True)
    assert load(file).model.folder == str(tmp_path / "owner/model")
    assert not files_copied(load(file))


@pytest.mark.release
@pytest.mark.processes
def test_real_weights_learn_digits(write, commands, tmp_path):
    from transformers import AutoModelForImageClassification

    file = write("""
        devices = 2
        rounds = 8
        data.max_test_samples = 100
        model = {name = "facebook/dinov2-small", train = "head", image_size = 28}
        training = {optimiser = "adamw", learning_rate = 0.003, evaluate_every = 0}
    """)
    run = "run", file, "--out", "run", "--no-figure"
    for command in run, ("export", "run", "--model", "out", "--device", "1"):
        done = commands.run(*command, cwd=tmp_path, preload=TRANSFORMERS)
        assert done.returncode == 0, done.stderr
    assert hearsay.load(tmp_path / "run").summary.score_mean > 0.6
    assert len(read_schema(tmp_path / "run").model_revision) == 40
    head = AutoModelForImageClassification.from_pretrained(tmp_path / "out").classifier.weight
    assert torch.equal(head, load_file(tmp_path / "run/device-1.safetensors")["network.classifier.weight"])
