"""Experiment files: parsing, overrides and one-line error messages."""

import math
import re
import tomllib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocol.errors import BadInput, nearest
from protocol.experiment.base.per_device import Uniform
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import without_inactive
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import dump, load
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.budget import Budget
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Data, Model, Training
from protocol.experiment.sections.radio import Radio
from protocol.experiment.sections.runtime import Runtime, Transport
from protocol.experiment.sections.theory import Theory

fixed = settings(derandomize=True, deadline=None)


def fault(path, overrides=()):
    with pytest.raises(BadInput) as caught:
        load(path, overrides)
    message = str(caught.value)
    assert "\n" not in message
    return message


def test_empty_file_is_default_experiment(write):
    assert load(write("")) == Experiment()


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("devcies = 4", "unknown setting 'devcies': did you mean 'devices'?"),
        ("[radio]\ntx_powr_dbm = 3", "unknown setting 'radio.tx_powr_dbm': did you mean 'tx_power_dbm'?"),
        ("[radoi]\n", "unknown setting 'radoi': did you mean 'radio'?"),
        ("[data]\nalpha = 1", "unknown setting 'data.alpha': did you mean 'dirichlet_alpha'?"),
        ('modulation = "qpsk"', "unknown setting 'modulation': did you mean 'radio.modulation'?"),
        ("clients = 4", "unknown setting 'clients': did you mean 'devices'?"),
        (
            "[graph]\nrounds = 3",
            "unknown setting 'graph.rounds': did you mean 'rounds', outside of any section?",
        ),
        ("[graph]\ntopology = 'star'", "unknown setting 'graph.topology': did you mean 'kind'?"),
        ("topology = 'star'", "unknown setting 'topology': did you mean 'graph.kind'?"),
        ("[model]\nmodel = 'cnn'", "unknown setting 'model.model': did you mean 'kind'?"),
        ("[transport]\nscheme = 'zmq'", "unknown setting 'transport.scheme': did you mean 'kind'?"),
        ("[codec]\nscheme = 'int8'", "unknown setting 'codec.scheme': did you mean 'kind'?"),
        ("[model]\ntype = 'cnn'", "unknown setting 'model.type': did you mean 'kind'?"),
        ("[codec]\nzzz = 3", "unknown setting 'codec.zzz': expected one of: bits, in_turns, kind"),
    ],
)
def test_unknown_key_names_nearest(write, text, hint):
    assert hint in fault(write(text))


def test_nearest():
    assert nearest("rign", ["ring", "star"]) == "did you mean 'ring'?"
    assert nearest("xyz", ["star", "ring"]) == "expected one of: ring, star"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("devices = true", "devices = True: does not accept true or false"),
        ("[budget]\njoules = true", "budget.joules = True: does not accept true or false"),
        ("devices = 0", "devices = 0: must be >= 1 and <= 16384"),
        ("rounds = 100000000", "rounds = 100000000: must be >= 0 and <= 10000000"),
        ("seed = -1", "seed = -1: must be >= 0 and < 9223372036854775808"),
        ("[radio]\ntx_power_dbm = 300", "radio.tx_power_dbm = 300: must be >= -60 and <= 60 dBm"),
        ("[radio]\nbandwidth_hz = -1", "radio.bandwidth_hz = -1: must be >= 1 and <= 1e+12 Hz"),
        ("[radio]\nnoise_figure_db = 51", "radio.noise_figure_db = 51: must be >= 0 and <= 50 dB"),
        (
            "[radio]\nnoise_density_dbm_hz = nan",
            "noise_density_dbm_hz = nan: must be >= -250 and <= 0 dBm/Hz",
        ),
        ("[radio]\npath_loss_exponent = 0.5", "radio.path_loss_exponent = 0.5: must be >= 1 and <= 8"),
        ("[codec]\npacket_bytes = 5", "codec.packet_bytes = 5: must be >= 16 and <= 65536 bytes"),
        ("[graph]\nradius_m = inf", "graph.radius_m = inf: must be finite and > 0 metres"),
        ("[aggregation]\nround_deadline_air_s = 0", "round_deadline_air_s = 0: must be > 0 seconds"),
        (
            "[runtime]\nliveness_wall_s = 1e9",
            "liveness_wall_s = 1000000000.0: must be > 0 and <= 86400 seconds",
        ),
    ],
)
def test_out_of_range_value(write, text, expected):
    assert fault(write(text)).endswith(expected)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('[graph]\nkind = "rign"', "graph.kind = 'rign': expected 'ring', 'torus', "),
        ('[radio]\nmodulation = "fm"', "radio.modulation = 'fm': expected 'bpsk', 'qpsk', "),
        ('[radio]\ntx_power_dbm = "loud"', "radio.tx_power_dbm = 'loud': input should be a valid number"),
        ("radio = 3", "radio = 3: expected a section with settings"),
        ('[log]\nsinks = "wandb"', "log.sinks = 'wandb': expected a list, as in ['wandb']"),
        (
            '[radio]\nfading = "rician:6"',
            "radio.fading = 'rician:6': expected FILE:FUNCTION, as in net:build",
        ),
        ('name = "a/b"', "name = 'a/b': must have 1 to 64"),
        ("[model]\nchannels = [8, 0]", "model.channels.1 = 0: must be >= 1 and <= 4096"),
    ],
)
def test_invalid_value(write, text, expected):
    assert expected in fault(write(text))


@pytest.mark.parametrize(
    ("name", "suggested"),
    [("Mein Läufchen 2", "Mein-Laufchen-2"), ("../x", "x"), ("实验", "experiment"), ("a" * 99, "a" * 64)],
)
def test_invalid_name_gets_a_valid_suggestion(write, name, suggested):
    message = fault(write(f'name = "{name}"'))
    assert "letters, digits" in message
    assert message.endswith(f"use '{suggested}'")
    assert load(write(f'name = "{suggested}"')).name == suggested


@pytest.mark.parametrize("head", ["", "[radio]\n", "[training]\nloop = 'script'\n[data]\n"])
def test_many_errors_are_counted(write, head):
    with pytest.raises(BadInput, match=r"(?s)x0.*x9\b.*and 1,990 more") as caught:
        load(write(head + "".join(f"x{k} = 1\n" for k in range(2000))))
    assert "x10" not in str(caught.value)


def test_all_errors_are_listed(write):
    with pytest.raises(BadInput) as caught:
        load(write('devices = 0\n[data]\ntype = "digits"\n[training]\nlr = 1'))
    assert str(caught.value).partition("experiment.toml: ")[2].splitlines() == [
        "3 errors",
        "  devices = 0: must be >= 1 and <= 16384",
        "  unknown setting 'data.type': did you mean 'kind'?",
        "  unknown setting 'training.lr': did you mean 'learning_rate'?",
    ]


def test_all_incompatible_settings_are_listed():
    radio = {"snr": "matrix", "burst_packets": 0.5, "packet_errors": "sionna"}
    with pytest.raises(BadInput) as caught:
        parse({"radio": radio, "device": {"frequency": "deadline", "cpu_min_hz": 1e10}}, source="here")
    assert str(caught.value).splitlines() == [
        "here: 4 errors",
        "  radio.snr = matrix: needs radio.snr_file",
        "  radio.burst_packets = 0.5: must be 0 (no bursts) or at least 1",
        "  radio.packet_errors = sionna: needs a code; set radio.code_rate below 1",
        "  device.cpu_min_hz = 1e+10: must be at most 1e+09 Hz, the lowest device.cpu_hz",
    ]
    with pytest.raises(
        BadInput, match=r"(?s)here: 2 errors\n  graph\.kind = edges.*\n  transport\.kind = memory"
    ):
        parse(
            {"graph": {"kind": "edges"}, "transport": {"kind": "memory"}, "runtime": {"clock": "paced"}},
            source="here",
        )


def test_files_in_overrides_are_relative_to_working_directory(write, tmp_path, monkeypatch):
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    experiment = load(write('[graph]\nkind = "edges"\nfile = "edges.txt"'), ["radio.snr_file=snr.txt"])
    assert experiment.graph.file == str(tmp_path / "edges.txt")
    assert experiment.radio.snr_file == str(tmp_path / "elsewhere" / "snr.txt")


def test_files_in_overridden_sections_are_relative_to_working_directory(write, tmp_path, monkeypatch):
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    experiment = load(write(""), ['graph={kind="edges", file="edges.txt"}', "radio={snr_file='snr.txt'}"])
    assert experiment.graph.file == str(tmp_path / "elsewhere" / "edges.txt")
    assert experiment.radio.snr_file == str(tmp_path / "elsewhere" / "snr.txt")


def test_long_value_is_truncated(write):
    assert len(fault(write(f"rounds = '{'ab ' * 500}'"))) < 250


@pytest.mark.parametrize(
    ("table", "expected"),
    [
        ({"devices": 7, "graph": {"kind": "torus"}}, "graph.kind = torus: 7 devices do not fill a grid"),
        ({"devices": 8, "graph": {"kind": "torus", "rows": 3}}, "graph.kind = torus: 8 devices do not fill"),
        ({"graph": {"kind": "watts_strogatz", "degree": 8}}, "graph.degree = 8: must be below the 8 devices"),
        ({"graph": {"kind": "expander", "degree": 9}}, "graph.degree = 9: must be below the 8 devices"),
        (
            {"graph": {"kind": "watts_strogatz", "degree": 3}},
            "graph.degree = 3: must be even for graph.kind = watts_strogatz; use 2 or 4",
        ),
        ({"graph": {"kind": "edges"}}, "graph.kind = edges: needs graph.file"),
        (
            {"devices": 4097, "radio": {"access": "csma", "sensing": "power"}},
            "radio.sensing = power: supports",
        ),
        ({"devices": 4097}, "radio.interference = avoid: supports at most 4,096"),
        ({"devices": 4097, "radio": {"kind": "analog"}}, "radio.kind = analog: supports at most 4,096"),
        (
            {"devices": 4097, "radio": {"kind": "ideal"}, "aggregation": {"kind": "tree"}},
            "aggregation.kind = tree: supports at most 4,096",
        ),
        (
            {"devices": 4098, "radio": {"kind": "ideal"}, "graph": {"kind": "expander"}},
            "graph.kind = expander: supports at most 4,096",
        ),
        (
            {"data": {"kind": "synthetic"}, "model": {"kind": "vit"}},
            "model.kind = vit: needs images",
        ),
        (
            {"data": {"kind": "fashion_mnist"}, "model": {"kind": "vit", "patch_size": 8}},
            "model.patch_size = 8: must divide the side of an image, 28 pixels",
        ),
        (
            {"model": {"kind": "vit", "width": 128, "heads": 3}},
            "model.heads = 3: must divide model.width = 128",
        ),
        (
            {"training": {"optimiser": "adamw", "momentum": 0.9}},
            "training.momentum = 0.9: needs an optimiser without moments of its own",
        ),
        (
            {"training": {"optimizer": "adamw"}},
            "unknown setting 'training.optimizer': did you mean 'optimiser'?",
        ),
        ({"data": {"kind": "synthetic"}}, "model.kind = cnn: needs images"),
        (
            {"data": {"kind": "synthetic", "num_samples": 10}, "model": {"kind": "mlp"}},
            "data.num_samples = 10: must be at least 20, two for each of 10 classes",
        ),
        (
            {"transport": {"kind": "nccl"}, "aggregation": {"kind": "auto"}, "budget": {"seconds": 5}},
            "transport.kind = nccl: needs all devices until the end of the run, so it cannot be combined "
            "with budget.seconds = 5 (reason: not implemented); set transport.kind = gloo, or leave out",
        ),
    ],
)
def test_incompatible_settings(table, expected):
    with pytest.raises(BadInput, match=r"^here: ") as caught:
        parse(table, source="here")
    assert str(caught.value).startswith(f"here: {expected}")


def test_unreadable_files(tmp_path, write):
    assert (
        fault(tmp_path / "nowhere.toml")
        == f"{tmp_path}/nowhere.toml: cannot be read (No such file or directory)"
    )
    assert "is a folder without experiment.toml" in fault(tmp_path)
    assert "is not text in UTF-8" in fault(write(b"\x81"))


@pytest.mark.parametrize(
    "text",
    ["devices = ", "devices 4", "[radio\n", "seed = 1\nseed = 2", "a = " + "[" * 9999, "a = " + "9" * 9999],
)
def test_not_toml(write, text):
    assert "experiment.toml: not TOML: " in fault(write(text))


@pytest.mark.parametrize("part", ["a.", '"a b" . ', r'"\"".', r"'\'."])
def test_key_of_many_parts(write, part):
    """Parsed by tomllib, such a key would take 24 GB."""
    assert "not TOML: line 2 has a dotted name of more than 50 parts" in fault(
        write("\n" + part * 100_000 + "a = 1")
    )


@fixed
@given(st.binary(max_size=60) | st.text("abcs=.[]{}\"'#1\n \ue000", max_size=60))
def test_arbitrary_files(tmp_path_factory, text):
    path = tmp_path_factory.getbasetemp() / "arbitrary.toml"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    try:
        assert isinstance(load(path), Experiment)
    except BadInput as refusal:
        message = str(refusal)
    else:
        return
    assert message.startswith(str(path))
    assert all(line.startswith("  ") for line in message.splitlines()[1:])


@pytest.mark.parametrize(
    ("override", "section", "key", "value"),
    [
        ("devices=4", None, "devices", 4),
        ("name=my-run", None, "name", "my-run"),
        ('name="my-run"', None, "name", "my-run"),
        ("graph.kind=torus", "graph", "kind", "torus"),
        ("graph.kind = torus ", "graph", "kind", "torus"),
        ("radio.tx_power_dbm=-3.5", "radio", "tx_power_dbm", -3.5),
        ("radio.bandwidth_hz=2e6", "radio", "bandwidth_hz", 2e6),
        ("radio.symmetric=false", "radio", "symmetric", False),
        ("model.channels=[4, 8, 16]", "model", "channels", (4, 8, 16)),
        ("model.hidden=[]", "model", "hidden", ()),
        ("aggregation.round_deadline_air_s=inf", "aggregation", "round_deadline_air_s", math.inf),
        ("aggregation.round_deadline_air_s=0.5", "aggregation", "round_deadline_air_s", 0.5),
        ("graph={kind = 'torus', rows = 2}", None, "graph", Graph(kind="torus", rows=2)),
    ],
)
def test_overrides_of_every_type(write, override, section, key, value):
    experiment = load(write('seed = 3\n[radio]\nfading = "none"'), [override])
    assert (experiment.seed, experiment.radio.fading) == (3, "none")
    assert getattr(getattr(experiment, section) if section else experiment, key) == value


def test_last_override_wins(write):
    assert load(write("rounds = 3"), ["rounds=4", "rounds=5"]).rounds == 5


@pytest.mark.parametrize(
    ("override", "expected"),
    [
        ("devices", "--set devices: expected KEY=VALUE, as in graph.kind=ring"),
        ("=4", "--set =4: expected KEY=VALUE, as in graph.kind=ring"),
        ("radio..kind=4", "--set radio..kind=4: expected KEY=VALUE, as in graph.kind=ring"),
        ("seed.x=4", "--set seed.x=4: seed is a value, not a section"),
        ("devices=0", "devices = 0: must be >= 1 and <= 16384"),
        ("devices=many", "devices = 'many': input should be a valid integer"),
        ("radio.modulaton=qpsk", "unknown setting 'radio.modulaton': did you mean 'modulation'?"),
        ("seed=2025-01-01", "seed = datetime.date(2025, 1, 1): input should be a valid integer"),
        ("name=", "name = '': must have 1 to 64"),
        ("name=" + "[" * 9999, "name = "),
    ],
)
def test_bad_overrides(write, override, expected):
    assert expected in fault(write("seed = 3"), [override])


FULL = Experiment(
    name="full",
    seed=2**63 - 1,
    devices=9,
    rounds=2,
    data=Data(partition="dirichlet", dirichlet_alpha=0.1),
    model=Model(channels=(4, 8, 16), hidden=()),
    training=Training(learning_rate=1e-3, momentum=0.9),
    codec=Codec(kind="int8", packet_bytes=1500),
    aggregation=Aggregation(round_deadline_air_s=0.25),
    graph=Graph(kind="torus", rows=3, area_m=1 / 3),
    radio=Radio(modulation="qam256", coherence_packets=7, symmetric=False, bandwidth_hz=1e12),
    transport=Transport(kind="memory"),
    runtime=Runtime(coordinator_grace_s=math.inf),
    budget=Budget(joules=(1.0, 2.5, math.inf) * 3, seconds=Uniform(low=10, high=1e3), run_joules=20),
    theory=Theory(smoothness=4.5, heterogeneity=0, target=1e-3),
)


@pytest.mark.parametrize("experiment", [Experiment(), FULL], ids=["default", "full"])
def test_dump_and_parse(experiment):
    text = dump(experiment, comments=["one", "two\nthree"])
    assert parse(tomllib.loads(text), source="") == without_inactive(experiment)


def test_dump_has_defaults_and_comments():
    text = dump(Experiment(), comments=["made by a test", "of two\nlines"])
    assert text.startswith("# made by a test\n# of two\n# lines\n")
    written = tomllib.loads(text)
    assert written["aggregation"]["round_deadline_air_s"] == math.inf
    assert written.keys() | {"folder", "recipe"} == Experiment.model_fields.keys()
    assert written["radio"].keys() | {"options"} == Radio.model_fields.keys()
    assert written["theory"] == {"loss_floor": 0}  # the others are None, which TOML cannot express


def test_graph_file_relative_to_experiment(tmp_path, monkeypatch):
    folder = tmp_path / "study"
    folder.mkdir()
    (folder / "e.toml").write_text('[graph]\nkind = "edges"\nfile = "graphs/../edges.txt"\n')
    monkeypatch.chdir(tmp_path)
    wanted = str(folder / "edges.txt")
    assert load((folder / "e.toml").relative_to(tmp_path)).graph.file == wanted
    copied = tmp_path / "resolved.toml"
    copied.write_text(dump(load(folder / "e.toml")))
    assert load(copied).graph.file == wanted  # the resolved copy of a run's folder points to the same file


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ("fast", "training.local_steps = 'fast': expected a number without quotes, or 'adaptive'"),
        ("-1", "training.local_steps = -1: must be >= 0 and <= 1000000"),
        ("true", "training.local_steps = True: does not accept true or false"),
        ("1.5", "training.local_steps = 1.5: input should be a valid integer, got a number with a fraction"),
    ],
)
def test_number_or_word(write, value, reason):
    with pytest.raises(BadInput, match=re.escape(reason)) as caught:
        load(write(""), [f"training.local_steps={value}"])
    assert "\n" not in str(caught.value)
    assert "more" not in str(caught.value)


@pytest.mark.parametrize(
    ("override", "remedy"),
    [
        ("device=cuda", "resources.gpus"),
        ("gpu=1", "resources.gpus"),
        ("aggregation=tree", "aggregation.kind"),
        ("resources.gpus=0,1", r"\[0, 1\]"),
        ("resources.gpus=2", r"\[0, 1\]"),
    ],
)
def test_habits_from_pytorch_get_the_setting(tmp_path, override, remedy):
    (file := tmp_path / "a.toml").write_text('method = "two_bits"\nradio.profile = "wifi"')
    with pytest.raises(BadInput, match=remedy):
        load(file, [override])
