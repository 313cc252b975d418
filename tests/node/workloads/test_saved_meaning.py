"""A pretrained classifier keeps what its head, tokenizer and processor were saved with."""

import json

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image

from node.builtin.agreed_data import agree_on_data
from node.workloads.data.datasets import open_all
from node.workloads.prediction import predict
from node.workloads.pretrained.build import build_pretrained
from node.workloads.pretrained.texts import tokenise
from protocol.data.head import SavedHead, match_head
from protocol.data.labels import LabelCode
from protocol.data.stored import read_data
from protocol.experiment.files.toml_file import load
from protocol.wire.messages.from_coordinator import Welcome
from tests.support.pretrained import as_if_trained, tiny, tiny_for_images

MOODS = ("positive", "negative", "neutral")
TEXTS = ["good", "a much longer text than that one", "x <|end|> y", "bad!", "ends <|end|>"]


@pytest.fixture
def experiment(write, tmp_path, monkeypatch):
    """Return a function that gives the experiment with the model in `./model`, and a table of texts."""
    monkeypatch.chdir(tmp_path)

    def with_labels(labels, *settings):
        rows = [(text, label) for text in TEXTS for label in labels] * 2
        pd.DataFrame(rows, columns=["text", "label"]).to_csv("texts.csv", index=False)
        data = ("data.kind=table", "data.file=texts.csv") if labels else ()
        return load(write(f'devices = 2\nmodel.name = "{tmp_path / "model"}"'), (*data, *settings))

    return with_labels


def classifier(folder, kind="bert", *, tokenizer=None, ends=True, **changes):
    """Save a classifier of moods; ends: whether its tokenizer puts start and end tokens around a text."""
    from tokenizers.processors import TemplateProcessing
    from transformers import AutoTokenizer

    tiny(folder, kind, "SequenceClassification", id2label=dict(enumerate(MOODS)), **changes)
    saved = AutoTokenizer.from_pretrained(folder, **tokenizer or {})
    if ends:
        special = [("<|start|>", 1), ("<|end|>", 2)]
        saved.backend_tokenizer.post_processor = TemplateProcessing(
            "<|start|> $A <|end|>", "<|start|> $A <|end|> $B:1 <|end|>:1", special
        )
    saved.save_pretrained(folder)


@torch.no_grad()
def plain_logits(folder, batches):
    """Return what transformers alone makes of some batches of texts, with a column for each name."""
    from transformers import AutoModelForSequenceClassification, AutoTokenizer

    model = AutoModelForSequenceClassification.from_pretrained(folder)
    tokenizer = AutoTokenizer.from_pretrained(folder)
    inputs = [tokenizer(one, padding=len(one) > 1, truncation=True, return_tensors="pt") for one in batches]
    logits = torch.cat([model(**one).logits for one in inputs])
    return pd.DataFrame(logits.numpy(), columns=[name for _, name in sorted(model.config.id2label.items())])


def assert_predicts(run, rows, logits):
    ours = run.predict_proba(rows, 1)
    expected = torch.tensor(logits[ours.columns].to_numpy().copy()).softmax(1)
    np.testing.assert_allclose(ours, expected, atol=1e-5)


@pytest.mark.parametrize(
    ("saved", "classes", "rows", "warns"),
    [
        (MOODS, ("Negative", "Neutral", "Positive"), (1, 2, 0), False),
        (MOODS, ("neg", "pos"), (1, 0), False),
        (MOODS, ("mixed", "negative", "neutral", "positive"), (None, 1, 2, 0), False),
        (MOODS, ("mixed", "negative", "positive"), (2, 1, 0), True),
        (MOODS, (0, 1, 2), (0, 1, 2), False),
        (MOODS, (-1, 0, 1), (0, 1, 2), True),
        (MOODS, (0, 1), (), False),
        (("not_toxic", "toxic"), ("Toxic", "not toxic"), (1, 0), False),
        (("1", "0"), (0, 1), (1, 0), False),
        (("1", "2", "3"), (0, 1, 2), (0, 1, 2), False),
        (("true", "false"), (False, True), (1, 0), False),
        (("A+", "A-", "A"), ("A", "A+", "A-"), (2, 0, 1), False),
        (("LABEL_0", "LABEL_1"), ("ham", "spam"), (0, 1), True),
        (("tabby, tabby cat", "tench, Tinca tinca", "boxer"), ("tabby_cat", "tench"), (0, 1), False),
        (("catamaran", "dogsled", *"abcdefghijklmnopqrstu"), ("cat", "dog"), (), False),
    ],
)
def test_labels_find_their_outputs(saved, classes, rows, warns):
    labels = LabelCode(kind="classes", num_outputs=len(classes), classes=classes)
    use, [note], warnings = match_head(SavedHead(names=saved), labels, ())
    assert (use.head_rows, bool(warnings), "a new head" in note) == (rows, warns, not rows)


def test_columns_of_labels_are_matched_and_another_problem_is_named():
    head = SavedHead(names=("toxic", "insult"), problem_type="multi_label_classification")
    use, _, warnings = match_head(head, LabelCode(kind="multilabel", num_outputs=2), ("insult", "toxic"))
    assert (use.head_rows, warnings) == ((1, 0), [])
    [warning] = match_head(head, LabelCode(kind="classes", num_outputs=2), ())[2]
    assert "task.kind = multilabel" in warning


@pytest.mark.parametrize(
    ("labels", "train"), [(MOODS, "lora"), (MOODS[:2], "head"), ((*MOODS, "mixed"), "all")]
)
def test_outputs_keep_their_meaning_and_their_order(experiment, tmp_path, labels, train):
    classifier(tmp_path / "model")
    run = as_if_trained(experiment(labels, f"model.train={train}"), tmp_path / "run", noise=0)
    before = plain_logits("model", [TEXTS])
    before["mixed"] = before.mean(axis=1)
    assert_predicts(run, TEXTS, before)
    pd.testing.assert_frame_equal(
        plain_logits(run.save_model("out"), [TEXTS]), before[list(labels)], atol=1e-5
    )


LEFT = {"padding_side": "left"}
BART = {"decoder_layers": 1, "decoder_attention_heads": 2, "decoder_ffn_dim": 8, "encoder_ffn_dim": 8}


@pytest.mark.parametrize(
    ("kind", "settings", "exports_batches"),
    [
        ("bert", {"tokenizer": LEFT}, True),
        ("gpt2", {"tokenizer": LEFT, "ends": False}, True),
        ("gpt2", {"tokenizer": {"pad_token": None}, "pad_token_id": None}, True),
        ("llama", {"tokenizer": LEFT | {"pad_token": "<|end|>"}}, True),
        ("llama", {"pad_token_id": 2, "tokenizer": {"pad_token": None, "eos_token": None}}, True),
        ("fnet", {}, False),  # has no mask
        ("bart", BART, False),  # needs equally many end tokens
    ],
)
def test_a_row_does_not_depend_on_its_batch(experiment, tmp_path, kind, settings, exports_batches):
    classifier(tmp_path / "model", kind, **settings)
    run, each = as_if_trained(experiment(MOODS), tmp_path / "run", noise=0), [[text] for text in TEXTS]
    assert_predicts(run, TEXTS, plain_logits("model", each))
    assert_predicts(run, TEXTS, plain_logits(run.save_model("out"), [TEXTS] if exports_batches else each))


def test_a_text_without_tokens_has_one_prediction(experiment, tmp_path):
    classifier(tmp_path / "model", "gpt2", ends=False)
    settings = experiment(MOODS)
    module = build_pretrained(settings, None).module.eval()
    alone, among = (
        module(**tokenise(rows, settings.model, "rows")).logits[0] for rows in ([""], ["", *TEXTS])
    )
    torch.testing.assert_close(alone, among)


def test_truncated_texts_are_counted(experiment, tmp_path):
    classifier(tmp_path / "model", tokenizer={"truncation_side": "left", "model_max_length": 20})
    (tmp_path / "test.csv").write_text("text,label\nsix...,neutral\nseven..,neutral\n")
    settings = experiment(MOODS, "model.max_tokens=8", "data.test_file=test.csv")
    [line] = [line for line in open_all(settings, "classes")[1].warnings if "truncated" in line]
    assert (
        "6 of 30 training texts and 1 of 2 test texts are truncated to 8 tokens, and lose their beg" in line
    )
    run = as_if_trained(settings, tmp_path / "run")
    [line] = predict(settings, tmp_path / "run", TEXTS).warnings
    assert "1 of 5 texts are truncated" in line
    assert not predict(settings, tmp_path / "run", ["six..."]).warnings
    with pytest.warns(UserWarning, match="truncated"):
        assert_predicts(run, TEXTS, plain_logits(run.save_model("out", 1), [TEXTS]))


def photos(folder):
    images = [
        Image.fromarray(one)
        for one in np.random.default_rng(0).integers(256, size=(20, 24, 40, 3), dtype="u1")
    ]
    for k, image in enumerate(images):
        (folder / f"LABEL_{k % 2}").mkdir(parents=True, exist_ok=True)
        image.save(folder / f"LABEL_{k % 2}/{k}.png")
    return images[:2]


@torch.no_grad()
def plain_image_logits(folder, images):
    from transformers import AutoImageProcessor, AutoModelForImageClassification

    model = AutoModelForImageClassification.from_pretrained(folder)
    logits = model(
        **AutoImageProcessor.from_pretrained(folder, backend="pil")(images, return_tensors="pt")
    ).logits
    return pd.DataFrame(logits.numpy(), columns=list(model.config.id2label.values()))


@pytest.mark.parametrize(
    ("kind", "processor"),
    [
        ("vit", {"resample": 0, "do_rescale": False}),  # squeezes the whole image
        ("resnet", {"crop_pct": 0.5}),
        ("resnet", {"image_processor_type": "MobileViTImageProcessor", "crop_size": 12}),  # BGR
    ],
)
def test_images_are_those_of_the_processor(experiment, tmp_path, kind, processor):
    tiny_for_images(tmp_path / "model", kind, **processor)
    images = photos(tmp_path / "photos")
    settings = experiment((), "data.kind=image_folder", "data.file=photos")
    run, expected = as_if_trained(settings, tmp_path / "run", noise=0), plain_image_logits("model", images)
    assert_predicts(run, images, expected)
    assert_predicts(run, images, plain_image_logits(run.save_model("out"), images))
    [opened], schema = open_all(settings, "classes")
    first = Image.open(sorted((tmp_path / "photos").glob("*/*"))[opened.rows.train[0]])
    arrays = torch.tensor(np.stack(images)).permute(0, 3, 1, 2) / 255
    for x, of in (opened.example(schema, 1), [first]), (arrays, images):
        np.testing.assert_allclose(
            run.model()(x).detach(), plain_image_logits("model", of).iloc[:, :2], atol=1e-5
        )


def test_a_run_of_release_0_3_keeps_the_centre_square(experiment, tmp_path):
    tiny_for_images(tmp_path / "model", "vit")
    images = photos(tmp_path / "photos")
    settings = experiment((), "data.kind=image_folder", "data.file=photos")
    run = as_if_trained(settings, tmp_path / "run", pretrained=None)
    out = run.save_model("out", 1)
    assert json.loads((out / "preprocessor_config.json").read_text())["crop_size"]["width"] == 16
    squares = [image.crop((8, 0, 32, 24)) for image in images]
    np.testing.assert_allclose(run.predict_proba(images, 1), run.predict_proba(squares, 1), atol=1e-2)
    [opened], _ = open_all(settings, "classes")
    stored = read_data(run.folder).model_copy(update={"fingerprints": (opened.summary.fingerprint,)})
    welcome = Welcome.model_construct(experiment=settings, device=1, data_before=stored)
    resumed = opened.share(agree_on_data(None, welcome, opened.summary)).test.whole().x
    [as_before], schema = open_all(
        experiment((), "data.kind=image_folder", "data.file=photos", "model.image_size=16"), "classes"
    )
    assert torch.equal(resumed, as_before.share(schema).test.whole().x)
