"""The name of a method stands for settings."""

import pytest

from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.methods import METHODS
from protocol.experiment.files.overrides import resolve
from protocol.experiment.files.request import Request
from protocol.experiment.files.toml_file import dump
from protocol.experiment.files.toml_text import Document, parse_toml


def build(text="", overrides=(), swept=(), notes=None):
    request = Request.read(Document(parse_toml(text)), overrides, swept, source="f")
    return resolve(request, tell=(notes if notes is not None else []).append)


def test_names_are_different_experiments():
    stages = {name: ["stage=fine-tuning"] * bool(one.fine_tuning) for name, one in METHODS.items()}
    assert len({build(f'method = "{name}"', stages[name]) for name in METHODS}) == len(METHODS)


@pytest.mark.parametrize("name", METHODS)
def test_swept_name_replaces_the_method_of_the_file(name):
    """Also one that is spelled out, with keys that only it takes."""
    stage = ["stage=federated", "name=x"] * bool(METHODS[name].fine_tuning)
    alone = build(f'method = "{name}"', stage)
    for text in ("", 'method = "two_bits"', dump(Experiment()), "codec.bits = 4\ntraining.sam_radius = 0.2"):
        if name != "dfedsam" or "0.2" not in text:  # which the file tunes
            assert build(text, stage, [f"method={name}"]) == alone


def test_file_tunes_a_method():
    text = "training.proximal = 0.3"
    assert build(text, swept=["method=fedprox"]).training.proximal == 0.3
    assert build(text, swept=["method=fedavg"]).training.proximal == 0


def test_keys_count_for_more_than_a_name():
    assert build('method = "dpsgd"\ncodec.kind = "int8"').codec.kind == "int8"
    assert build("", ["codec.kind=int8"], ["method=dpsgd"]).codec.kind == "int8"


def test_note_shows_what_is_replaced():
    notes = []
    build('codec.kind = "int8"', ["method=dpsgd"], notes=notes)
    assert notes == [
        "note: method = dpsgd stands for aggregation.correction = none, codec.kind = float32",
        "note: method = dpsgd drops codec.kind",
    ]
    build('method = "choco"', notes=notes)
    assert len(notes) == 2, "only a plan explains the file's own method"


@pytest.mark.parametrize("text", ['method = "dpsg"', "method = 3", 'method = ""', "[method]"])
def test_unknown_name(text):
    with pytest.raises(BadInput, match=r"^f: method = .*unknown method; .*dpsgd"):
        build(text)


@pytest.mark.parametrize("overrides", [(), ("method=dpsgd",)])
def test_name_leaves_the_optimiser_that_a_file_implies(overrides):
    text = 'method = "dpsgd"\ntraining.adamw_betas = [0.8, 0.9]'
    assert build(text, overrides).training.optimiser == "adamw"


@pytest.mark.parametrize("text", ['method = "choco"', 'codec.kind = "top_k"'])
def test_short_step_of_a_sparse_codec_goes_with_it(text):
    text += "\naggregation.step = 0.3"
    steps = [build(text, swept=[f"method={name}"]).aggregation.step for name in ("lead", "dpsgd", "fedavg")]
    assert steps == [0.3, 1, 1]
    assert build(text, ["aggregation.step=0.5"], ["method=dpsgd"]).aggregation.step == 0.5
    assert build("aggregation.step = 0.3", swept=["method=dpsgd"]).aggregation.step == 0.3


@pytest.mark.parametrize("name", ["dpsgd", "noloco", "fedavg", "hierfavg"])
def test_name_that_drops_a_trace_says_so(name):
    build('trace.contacts = "office.txt"', swept=[f"method={name}"], notes=(notes := []))
    assert notes[1:] == [f"note: method = {name} drops trace.contacts"] * (name != "dpsgd")


def test_the_note_shows_no_value_that_an_override_replaces():
    notes = []
    build("", ["method=fedbuff", "aggregation.participation=0.2"], notes=notes)
    assert notes[0].endswith("aggregation.staleness_rounds = 10, aggregation.participation (overridden)")


@pytest.mark.parametrize(
    ("former", "tuning", "chosen"),
    [
        ("fedbuff", "aggregation.staleness_rounds = 4", "fedavg fedprox fedadam scaffold dpsgd diloco"),
        ("adpsgd", "aggregation.staleness_rounds = 4", "dpsgd two_bits noloco fedavg"),
        ("dfedavgm", "training.momentum = 0.8", "dpsgd exact_diffusion fedavg"),
        ("fedadam", "aggregation.outer_rate = 0.03", "outer diloco noloco fedavg"),
        ("fedavgm", "aggregation.outer_rate = 1.5", "fedadam outer"),
        ("diloco", "aggregation.outer_momentum = 0.8", "outer fedavgm noloco"),
        ("hierfavg", "aggregation.clusters = 3\naggregation.cluster_rounds = 3", "fedavg dpsgd"),
    ],
)
def test_nothing_is_left_of_the_former_method(former, tuning, chosen):
    text = f'method = "{former}"\n{tuning}' + "\naggregation.participation = 1.0" * (former == "fedbuff")
    for file in (text, dump(build(text))):
        assert build(file, [f"method={former}"]).training == build(text).training
        for name in chosen.split():
            assert build(file, swept=[f"method={name}"]) == build(f'method = "{name}"'), name


def test_option_of_a_graph_does_not_bring_its_method_back():
    assert build('method = "epidemic"\ngraph.fanout = 3', ["method=dpsgd"]) == build('method = "dpsgd"')


def test_conditions_of_a_comparison_stay():
    text = 'method = "fedbuff"\naggregation = {staleness_rounds = 4, participation = 0.25}'
    text += "\ntraining.momentum = 0.5"
    plain, buffered = (build(text, [f"method={name}"]) for name in ("fedavg", "fedbuff"))
    assert (plain.aggregation.staleness_rounds, buffered.aggregation.staleness_rounds) == (0, 4)
    assert (plain.aggregation.participation, plain.training.momentum) == (0.25, 0.5)


@pytest.mark.parametrize(("name", "warns"), [("fedavg", True), ("dpsgd", True), ("fedbuff", False)])
def test_override_that_makes_another_method_warns(name, warns):
    build("", ["aggregation.staleness_rounds=4"], [f"method={name}"], notes := [])
    assert any(one.startswith("warning") and "staleness_rounds = 4" in one for one in notes) == warns
