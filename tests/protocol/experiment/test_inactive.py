"""Settings without effect are refused; checked against runs in which these settings are changed."""

import re
from contextlib import suppress

import pytest
from pydantic import ValidationError

from hearsay.link_curves.options import LinkOptions, set_up
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from protocol.errors import BadInput
from protocol.experiment.base.condition import Not, Unless
from protocol.experiment.base.custom_component import CUSTOM
from protocol.experiment.base.section import Section
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import (
    NEEDS,
    conditions,
    find_inactive,
    flat,
    inactive,
    value_of,
    without_inactive,
)
from protocol.experiment.files.toml_file import dump, load
from protocol.experiment.sections.aggregation import Aggregation
from tests.support import ROOT
from tests.support.rehearsal import experiment_of, rehearse

pytestmark = pytest.mark.usefixtures("few_sampled_rounds")
BASE = {
    "devices": 4,
    "rounds": 2,
    "data.num_samples": 203,  # not the same number for each device
    "graph.kind": "star",
    "radio.tx_power_dbm": -8.0,
    "runtime.checkpoint_every": 0,  # the last one would take a fifth of each run
}
OTHER = {
    "task.class_weights": "balanced",
    "data.group": "petal_width",
    "data.ignore": ("petal_width",),
    "data.standardise": False,
    "data.test_fraction": 0.5,
    "data.dirichlet_alpha": 5.0,
    "data.shards_per_device": 3,
    "data.num_samples": 300,
    "data.num_features": 7,
    "data.num_classes": 4,
    "data.terms": 3,
    "data.shown": 0.9,
    "model.channels": (3, 4),
    "model.hidden": (5,),
    "model.norm": "none",
    "model.patch_size": 2,
    "model.width": 12,
    "model.depth": 2,
    "model.heads": 2,
    "model.size": "tiny",
    "model.multi_token": True,
    "training.local_steps": 3,
    "training.averaging": "plain",
    "training.device_weights": "samples",
    "training.adamw_betas": (0.5, 0.5),
    "training.proximal": 1.0,
    "training.decay_rounds": 1,
    "training.decay_factor": 0.1,
    "validation.every_rounds": 2,
    "privacy.clip_norm": 0.1,
    "training.reset_momentum": True,
    "codec.kind": "float16",
    "codec.bits": 1,
    "codec.share": 0.5,
    "codec.packet_bytes": 128,
    "aggregation.epoch_rounds": 1,
    "aggregation.chunks": 2,
    "aggregation.participation": 0.5,
    "policy.inversion_snr_db": -20.0,
    "aggregation.clusters": 2,
    "aggregation.cluster_rounds": 1,
    "aggregation.server_trains": False,
    "aggregation.relays": 1,
    "aggregation.downlink": "ideal",
    "graph.weights": "max_degree",
    "aggregation.tolerated": 0,
    "aggregation.correction_step": 0.1,
    "aggregation.correction_scale": "common",
    "aggregation.quasi_global_momentum": 0.5,
    "aggregation.outer_momentum": 0.2,
    "aggregation.outer_rate": 0.5,
    "aggregation.error_decay": 0.5,
    "aggregation.outer_nesterov": True,
    "aggregation.outer_adam": True,
    "aggregation.gossip_steps": 2,
    "aggregation.step": 0.5,
    "aggregation.step_decay_rounds": 1.0,
    "aggregation.step_exponent": 0.2,
    "graph.kind": "complete",
    "graph.area_m": 50.0,
    "graph.radius_m": 400.0,
    "graph.probability": 0.9,
    "graph.degree": 2,
    "graph.rows": 4,
    "graph.range_m": 90.0,
    "graph.fanout": 1,
    "graph.sleep_share": 0.6,
    "graph.sleep_rounds": 2,
    "radio.kind": "ideal",
    "radio.tx_power_dbm": -3.0,
    "radio.bandwidth_hz": 3e5,
    "radio.noise_density_dbm_hz": -178.0,
    "radio.noise_figure_db": 2.0,
    "radio.tx_antenna_gain_dbi": 9.0,
    "radio.rx_antenna_gain_dbi": 9.0,
    "radio.snr": "given",
    "radio.snr_db": 8.0,
    "radio.packet_loss": 0.5,
    "radio.loss_unit": "message",
    "budget.capacity_joules": 1e-6,
    "radio.ber": 1e-3,
    "radio.path_loss": "free_space",
    "radio.path_loss_exponent": 2.7,
    "radio.reference_loss_db": 35.0,
    "radio.carrier_hz": 1e9,
    "radio.shadowing_std_db": 3.0,
    "radio.fading": "nakagami",
    "radio.rician_k": 1.0,
    "radio.nakagami_m": 0.7,
    "radio.coherence_packets": 2,
    "radio.coherence_rounds": 2,
    "radio.doppler_hz": 0.3,
    "radio.modulation": "bpsk",
    "radio.spectral_efficiency": 0.7,
    "radio.rate": "adaptive",
    "radio.target_packet_loss": 0.9,
    "radio.code_rate": 0.5,
    "radio.coding_gain_db": 9.0,
    "radio.burst_packets": 2.0,
    "radio.burst_share": 0.3,
    "radio.burst_ber": 0.001,
    "radio.arq": "selective_repeat",
    "radio.max_attempts": 2,
    "radio.bad_packets": "accept",
    "radio.max_abs_value": 0.01,
    "radio.symmetric": False,
    "radio.access": "parallel",
    "radio.side_information": "free",
    "radio.grid": "fitted",
    "radio.contention.send_probability": 0.1,
    "radio.contention.slot_s": 2e-5,
    "radio.contention.idle_s": 1e-4,
    "radio.contention.window_min": 64,
    "radio.contention.window_max": 16,
    "radio.contention.ack_s": 1e-3,
    "radio.contention.max_repeats": 0,
    "radio.contention.max_backoffs": 0,
    "radio.contention.busy_window_max": 16,
    "radio.contention.sensing_snr_db": -30.0,
    "radio.contention.detection_snr_db": 90.0,
    "radio.contention.capture_db": 90.0,
    "radio.sensing": "graph",
    "radio.phy.decoder": "soft",
    "radio.shared_bandwidth": True,
    "radio.interference": "none",
    "radio.interference_margin_db": 100.0,
    "radio.cast": "unicast",
    "radio.phy.kind": "gfsk",
    "radio.phy.gap_s": 0.01,
    "radio.phy.spreading_factor": 9,
    "radio.analog.superposition": "orthogonal",
    "radio.analog.gain_threshold": 0.9,
    "radio.analog.gain_error_variance": 0.2,
    "radio.analog.payload": "differences",
    "radio.analog.refresh_rounds": 1,
    "mobility.kind": "random_waypoint",
    "mobility.speed_m_s": 5.0,
    "mobility.speed_min_m_s": 1.5,
    "mobility.speed_max_m_s": 9.0,
    "mobility.round_s": 9.0,
    "device.cpu_hz": 3e9,
    "device.cpu_min_hz": 5e8,
    "device.cycles_per_sample": 1e6,
    "device.flops_per_cycle": 4.0,
    "device.switched_capacitance": 1e-27,
    "device.tx_circuit_power_w": 1.0,
    "device.amplifier_efficiency": 0.1,
    "device.rx_power_w": 1.0,
    "device.idle_power_w": 1.0,
    "device.sleep_power_w": 1.0,
}
"""Key -> a value that is neither its default nor that of BASE."""

DIGITS = {"data.kind": "digits", "data.max_samples": 80, "data.max_test_samples": 4, "training.batch_size": 4}
LANGUAGE = {
    "data.kind": "sums",
    "data.num_samples": 200,
    "data.max_test_samples": 4,
    "training.batch_size": 4,
    "model.kind": "deepseek",
    "model.size": "pocket",
    "task.kind": "solutions",
}
SPARSE = {
    "aggregation.method": "sparseloco",
    "codec.kind": "sparse_signs",
    "graph.kind": "complete",
    "radio.symmetric": False,
}
WITH = {
    ("budget.harvest_joules", 0.1): {"budget.joules": 0.5},
    ("aggregation.method", "sparseloco"): SPARSE,
    ("codec.kind", "sparse_signs"): SPARSE,
    ("graph.kind", "geometric"): {"graph.radius_m": 90.0},
    ("graph.kind", "erdos_renyi"): {"graph.probability": 0.8},
    ("graph.kind", "expander"): {"graph.degree": 3},
    ("graph.kind", "watts_strogatz"): {"devices": 8, "graph.probability": 0.1},
    ("model.kind", "cnn"): {**DIGITS, "model.channels": (3,)},
    ("model.kind", "tabular"): {
        "data.kind": "table",
        "data.file": str(ROOT / "examples/iris.csv"),
        "data.label": "species",
    },
    ("model.kind", "resnet20"): DIGITS,
    ("model.kind", "vit"): {**DIGITS, "model.width": 8, "model.depth": 1},
    ("radio.path_loss", "free_space"): {"radio.tx_power_dbm": -30.0},
    ("radio.phy.kind", "ofdm"): {"radio.code_rate": 0.75},
    ("radio.rate", "adaptive"): {"radio.tx_power_dbm": 10.0},
    ("aggregation.correction", "exact_diffusion"): {"radio.tx_power_dbm": 10.0},
    ("aggregation.rule", "krum"): {"devices": 6, "graph.kind": "complete"},
    ("codec.kind", "rotated"): {"codec.packet_bytes": 80, "radio.tx_power_dbm": 10.0},
    **{("codec.kind", kind): {"aggregation.step": 0.1} for kind in ("top_k", "random_k")},
    ("data.kind", "table"): {
        "data.file": str(ROOT / "examples/iris.csv"),
        "data.label": "species",
    },
    ("data.kind", "quadratic"): {
        "model.kind": "vector",
        "task.kind": "quadratic",
        "data.min_samples_per_device": 1,
    },
    ("data.kind", "sums"): LANGUAGE,
    ("data.kind", "python"): LANGUAGE | {"data.kind": "python", "task.kind": "language"},
    ("model.kind", "deepseek"): LANGUAGE,
    ("task.kind", "grpo"): LANGUAGE | {"task.kind": "grpo"},
    ("training.local_steps", "adaptive"): {"budget.joules": 0.5},
    ("device.frequency", "deadline"): {"budget.seconds": 3.0},
}
"""(key, value) -> other settings that the value needs."""
CONTENDED = {"radio.access": "csma", "radio.cast": "unicast"}
POWER = {"radio.access": "csma", "radio.sensing": "power"}
SHARE_SLOTS = {"devices": 6, "graph.kind": "ring"}
BESIDE = {
    "radio.loss_unit": {"radio.packet_loss": 0.5},
    **{
        f"mobility.{key}": {"rounds": 3, "mobility.round_s": 30.0}
        for key in ("kind", "speed_min_m_s", "speed_max_m_s")
    },
    "device.sleep_power_w": {"graph.sleep_share": 0.4},
    "aggregation.correction_scale": {
        "aggregation.correction": "exact_diffusion",
        "radio.tx_power_dbm": 10.0,
        "training.local_epochs": 1,
        "training.batch_size": 40,
    },
    **{f"radio.contention.{key}": CONTENDED for key in ("window_max", "max_repeats")},
    "radio.contention.ack_s": CONTENDED | {"radio.tx_power_dbm": 10.0},  # only packets that arrive get one
    "radio.sensing": {"radio.access": "aloha"},
    "radio.contention.busy_window_max": POWER | {"radio.phy.kind": "oqpsk"},
    "radio.contention.max_backoffs": POWER | {"radio.phy.kind": "oqpsk"},
    "radio.contention.sensing_snr_db": POWER
    | {"radio.contention.detection_snr_db": 90.0, "radio.contention.sensing_snr_db": 90.0},
    "radio.phy.decoder": {"radio.snr": "given", "radio.snr_db": 8.0, "radio.fading": "none"},
    "aggregation.outer_adam": {"aggregation.kind": "server"},
    "aggregation.participation": {"devices": 4},
    "policy.inversion_snr_db": {"policy.power": "channel_inversion"},
    "training.reset_momentum": {"training.momentum": 0.5},
    "training.decay_factor": {"training.decay_rounds": 1},
    "graph.weights": {"devices": 6, "graph.kind": "erdos_renyi", "graph.probability": 0.6},
    "radio.interference": SHARE_SLOTS,
    "radio.interference_margin_db": SHARE_SLOTS,
}
"""Key -> other settings that the key needs."""
SMALLEST = {"devices": 2, "rounds": 1}
NEEDS_MORE = {
    "devices": r"graph\.|mobility\.|training.(averaging|device_weights)"
    r"|aggregation.(tolerated|correction_scale|step_exponent)"
    r"|radio.(coherence_|burst_share|cast|contention.(window_max|max_repeats)|analog.gain_threshold)",
    "rounds": r"graph.sleep|mobility\.|training.(averaging|reset_momentum|decay_)"
    r"|radio.(coherence_rounds|burst_share|contention.(window_max|max_repeats))"
    r"|aggregation.(tolerated|epoch_rounds|error_decay|correction_|step_exponent|.*momentum)",
}
"""Patterns of the keys that have no effect with the smallest number of devices, or of rounds."""
ANY_BUT = {
    "budget.harvest_joules": 0.1,
    "aggregation.clusters": 2,
    "aggregation.kind": "gossip",
    "aggregation.outer_adam": False,
    "aggregation.step_decay_rounds": 2.0,
    "graph.kind": "star",
    "graph.sleep_share": 0.4,
    "policy.kind": "random",
    "radio.analog.refresh_rounds": 1,
    "radio.burst_packets": 3.0,
    "radio.doppler_hz": 0.3,
    "radio.fading": "rayleigh",
    "radio.kind": "digital",
    "radio.phy.kind": "gfsk",
    "radio.shared_bandwidth": True,
    "radio.snr": "geometry",
    "runtime.clock": "virtual",
    "training.local_epochs": 1,
    "training.momentum": 0.5,
    "training.local_steps": 2,
}
"""Key -> a value other than the one that `Not` excludes."""


def built(*settings):
    """Return the small experiment with settings given as dotted keys."""
    table = {}
    for key, value in {k: v for one in (BASE, *settings) for k, v in one.items()}.items():
        *sections, last = key.split(".")
        section = table
        for name in sections:
            section = section.setdefault(name, {})
        section[last] = value
    return experiment_of(**table)


OUTCOMES = {}


def outcome(*settings):
    """Return the results of a run with these settings; equal experiments run once."""
    experiment = built(*settings)
    key = repr(experiment)
    if key not in OUTCOMES:
        OUTCOMES[key] = results_of(experiment)
    return OUTCOMES[key]


def results_of(experiment):
    """Return all results of a run except wall times; with the wall clock also without simulated joules."""
    run = rehearse(experiment)
    ledgers, scheduled = run.ledgers(), run.scheduled
    if experiment.runtime.clock == "wall":  # a summary has none either
        for report in (report for reports in ledgers.values() for report in reports):
            report.links.update(
                {k: x.model_copy(update={"tx_j": 0, "rx_j": 0}) for k, x in report.links.items()}
            )
        scheduled = [(event.aggregation, event.parents, event.order) for event in scheduled]
    return ledgers, {name: x.tobytes() for name, x in run.parameters.items()}, scheduled


def active(key, value):
    """Return settings with which this value of a key has an effect."""
    return met(key) | {key: value, **WITH.get((key, value), {})}


def met(key):
    """Return settings that meet the needs of a key and of its section."""
    settings, sections = {}, key.split(".")
    for length in range(1, len(sections) + 1):
        for needs in conditions(".".join(sections[:length])):
            other, wanted = next(iter(needs.items()))
            if key not in needs and not isinstance(wanted, Unless):  # the default meets that
                settings |= active(other, ANY_BUT[other] if isinstance(wanted, Not) else wanted[0])
    return settings


ALTERNATIVES = [
    (key, other, value)
    for key in NEEDS
    if key in OTHER
    for needs in conditions(key)
    for other, wanted in needs.items()
    if not isinstance(wanted, Unless)
    for value in ([ANY_BUT[other]] if isinstance(wanted, Not) else wanted)
    if value not in (CUSTOM, "problems", "image_folder", "leaf")  # tests/node/workloads/data has their files
    and (key, other) != ("radio.phy.kind", "radio.analog.refresh_rounds")  # a conflict
]


@pytest.mark.parametrize(("key", "other", "value"), ALTERNATIVES, ids=map(str, ALTERNATIVES))
def test_effect_where_needs_are_met(key, other, value):
    sizes = {size: least for size, least in SMALLEST.items() if not re.match(NEEDS_MORE[size], key)}
    settings = sizes | active(other, value) | BESIDE.get(key, {})
    if key.startswith("radio.analog."):
        settings["radio.kind"] = "analog"
    if (key, other) == ("graph.kind", "aggregation.clusters"):  # fewer servers have only one graph
        settings |= {other: 4, "aggregation.cluster_rounds": 1}
    if (key, other) == ("radio.modulation", "radio.kind"):  # of the downlink
        settings["aggregation.kind"] = "server"
    if (key, other) == ("training.averaging", "aggregation.kind"):
        steps = {"local_steps": [1, 2, 1, 2]}
        settings |= {"policy.kind": "tests.support.policies:fixed", "policy.options": steps}
    assert inactive(built(settings), key) is None
    assert outcome(settings, {key: OTHER[key]}) != outcome(settings)


SCHEDULED = {"rounds": 1, "runtime.clock": "wall", "devices": 8, "graph.kind": "complete"}


@pytest.mark.parametrize(
    ("key", "value", "settings"),
    [
        ("device.idle_power_w", 0.0, {"aggregation.kind": "auto"}),
        (
            "device.cycles_per_sample",
            0.0,
            {"aggregation.kind": "auto", "device.idle_power_w": 3e-5, "device.cpu_hz": (1e9,) * 7 + (1e5,)},
        ),
        ("device.rx_power_w", 0.0, {"aggregation.kind": "tree", "radio.arq": "selective_repeat"}),
    ],
)
def test_energy_decides_schedule_with_wall_clock(key, value, settings):
    assert inactive(built(SCHEDULED, settings), key) is None
    assert outcome(SCHEDULED, settings, {key: value})[2] != outcome(SCHEDULED, settings)[2]


@pytest.mark.parametrize(
    ("key", "settings"),
    [
        ("radio.interference", {"radio.access": "parallel"}),
        ("radio.coherence_rounds", {"radio.doppler_hz": 0.0}),
        ("radio.coherence_packets", {"radio.doppler_hz": 0.0}),
        ("device.rx_power_w", {"runtime.clock": "wall"}),
        ("transport.queue_bytes", {"aggregation.kind": "none"}),
        ("transport.bucket_bytes", {"aggregation.kind": "none"}),
        ("transport.shared_memory", {"aggregation.kind": "none"}),
    ],
)
def test_keys_with_a_further_condition(key, settings):
    assert inactive(built({}), key) is None
    assert set(inactive(built(settings), key).causes) >= settings.keys()


SWITCHES = {
    "one fade": {"radio.doppler_hz": 0.0},
    "links with separate bands": {"radio.access": "parallel"},
    "default": {},
    "one local step": {"training.local_steps": 1},
    "local epochs": {"training.local_epochs": 1},
    "ideal": {"radio.kind": "ideal"},
    "analog": {"radio.kind": "analog"},
    "analog without fading": {"radio.kind": "analog", "radio.fading": "none"},
    "isolated": {"aggregation.kind": "none"},
    "tree": {"aggregation.kind": "tree"},
    "server": {"aggregation.kind": "server"},
    "given SNR": {"radio.snr": "given"},
    "adaptive rate": {"radio.rate": "adaptive"},
    "real radio": {"radio.phy.kind": "gfsk"},
    "no fading": {"radio.fading": "none"},
    "wall clock": {"runtime.clock": "wall"},
    "wall clock, tree": {"runtime.clock": "wall", "aggregation.kind": "tree"},
    "wall clock, auto": {"runtime.clock": "wall", "aggregation.kind": "auto"},
    "digits": DIGITS,
    "regression": {"task.kind": "regression", "training.learning_rate": 0.01},
    "cnn": {"model.kind": "cnn", **WITH["model.kind", "cnn"]},
}


def accepted(settings, keys):
    """Return the other values of those keys that can be set together, by bisection."""
    changes, half = {key: OTHER[key] for key in keys}, len(keys) // 2
    with suppress(ValidationError):
        built(settings, changes)
        return changes
    if not half:
        return {}
    first = accepted(settings, keys[:half])
    return first | accepted(settings | first, keys[half:])


@pytest.mark.parametrize("settings", SWITCHES.values(), ids=SWITCHES)
def test_inactive_keys_have_no_effect(settings):
    values = flat(built(settings))
    without = accepted(settings, [key for key in OTHER if find_inactive(values, key)])
    assert len(without) > 10
    assert outcome(settings, without) == outcome(settings)


def test_needs_are_covered():
    """Except wall times, constants of plans, and keys that need files, models or packet-error tables."""
    untried = re.compile(
        r"(transport|runtime|resources|theory|data.label|data.test$|graph.changes|graph.directed)"
        r"|task.(max_tokens|chat_template|completions|mean_over|kl_penalty)$|model.(balance_loss|query_latent)$"
        r"|data.(categories|missing|match_case|header|columns|sheet|decimal|date_format|image_.*|test_by)$"
        r"|data.(separator|decoding_version|standardise_integers)$"  # in tests/node/learning
        r"|model.(scale_labels|damp_gradients)$"  # in tests/node/validation/test_recipe.py
        r"|privacy.noise_for$"  # in tests/node/learning/test_privacy.py
        r"|privacy.statistics$"  # in tests/node/workloads/test_sensitivity.py
        r"|validation.cap_loss$"  # in tests/node/validation/test_capped_loss.py
        r"|data.(time|min_groups)$"  # in tests/node/workloads/data/test_held_out_rows.py
        r"|data.holdout$"  # in tests/node/workloads/data/test_holdout.py
        r"|data.test_mix$"  # in tests/hearsay/sweeps/test_personal_studies.py
        r"|data.encoder"  # in tests/node/workloads/test_encoders.py
        r"|radio.analog.power_limit$"  # in tests/node/radio/test_paper_profile.py
        r"|training.max_round_steps$"  # in test_layers.py
        r"|training.local_wall_s$"  # in tests/node/learning/test_step_timer.py
        r"|aggregation.resync"  # it needs a fault, as in test_sparse_loco.py
        r"|trace"  # tests/coordinator/network/traces has their files
        r"|data.(text|quoting|classes|schema_from)$|model.(name|revision|train|image_size|max_tokens|lora_.*)$"
        r"|.*(file|folder|compute|context|balance_step|teacher|reward|prompts|frequency|packet_errors|options|rule|transceiver|channel|turns|min_band_share)$"
    )
    tried = OTHER.keys() | {key.rpartition(".")[0] for key in OTHER}
    assert [key for key in NEEDS if key not in tried and not untried.match(key)] == []
    switched = [flat(built(one)) for one in SWITCHES.values()]
    known = {key: [find_inactive(values, key) for values in switched] for key in OTHER}
    assert [key for key in OTHER if key in NEEDS and not any(known[key])] == [
        "data.test_fraction",
        "model.norm",
    ]


def test_keys_exist():
    for key in NEEDS:
        for known in (key, *(other for needs in conditions(key) for other in needs)):
            value_of(Experiment(), known)


def helps(section, prefix=""):
    """Yield every key of a section with its help."""
    for name, field in type(section).model_fields.items():
        value = getattr(section, name)
        if isinstance(value, Section):
            yield from helps(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", field.description


def test_conditions_are_declared_and_not_written_into_the_help():
    assert [key for key, text in helps(Experiment()) if text.startswith("With `")] == []


def test_help_ends_with_the_declared_conditions():
    found = dict(helps(Experiment()))
    assert found["aggregation.rule"].endswith(
        "`hearsay docs failures`. It applies only if `kind` is `gossip` or `server`, and `radio.kind` is "
        "`digital` or `ideal`."
    )
    assert found["aggregation.participation"].endswith("is `server`, or if `policy.kind` is not `none`.")
    assert found["graph.directed"].endswith("`true` also applies if `kind` is `edges` or a custom component.")
    assert found["radio.interference"].endswith(
        "is not `server`. In addition, `access` must be `tdma`, or `shared_bandwidth` must be `true`."
    )


@pytest.fixture
def resolved(tmp_path):
    """Return a function from the text of an experiment and overrides to the experiment, or to the error."""

    def resolved(text, *overrides):
        (tmp_path / "e.toml").write_text(text)
        try:
            return load(tmp_path / "e.toml", overrides)
        except BadInput as error:
            return str(error).partition(": ")[2]

    return resolved


GEOMETRIC = "[graph]\nkind = 'geometric'\nradius_m = 70"


@pytest.mark.parametrize(
    ("text", "overrides", "error"),
    [
        (
            "[radio]\nsnr = 'geometry'\nsnr_db = 3",
            (),
            "radio.snr_db has no effect with radio.snr = geometry; it needs radio.snr = given",
        ),
        (
            "",
            ("graph.area_m=9", "radio.snr=given"),
            "graph.area_m has no effect with graph.kind = ring and radio.snr = given; it needs graph.kind = "
            "geometric or in_range or FILE:FUNCTION or radio.snr = geometry",
        ),
        ("folder = 'data'", (), "folder has no effect without a custom component (FILE:FUNCTION)"),
        (
            "[radio]\nburst_share = 0.2",
            (),
            "radio.burst_share has no effect with radio.burst_packets = 0.0; change that, or leave it out",
        ),
        (
            GEOMETRIC,
            ("graph.kind=ring", "graph.radius_m=60"),
            "graph.radius_m has no effect with graph.kind = ring; it needs graph.kind = geometric",
        ),
        (
            "[model]\nhidden = [9]\nchannels = [9]",
            (),
            "model.hidden, model.channels: need different values of model.kind; keep one",
        ),
    ],
)
def test_settings_without_effect(resolved, text, overrides, error):
    assert resolved(text, *overrides) == error


def test_several_settings_without_effect(resolved):
    assert resolved("[model]\nkind = 'mlp'\ndepth = 2\nwidth = 8").splitlines() == [
        "2 errors",
        "  model.depth has no effect with model.kind = mlp; it needs model.kind = vit",
        "  model.width has no effect with model.kind = mlp; it needs model.kind = vit",
    ]


def test_invalid_settings_beside_settings_without_effect(resolved):
    ring = "[graph]\nkind = 'ring'\nradius_m = 70"
    without_effect = "  graph.radius_m has no effect with graph.kind = ring; it needs graph.kind = geometric"
    assert resolved(f"rounds = -1\n{ring}").splitlines() == [
        "2 errors",
        "  rounds = -1: must be >= 0 and <= 10000000",
        without_effect,
    ]
    assert resolved(f"{ring}\n[radio]\nsnr = 'matrix'").splitlines() == [
        "2 errors",
        "  radio.snr = matrix: needs radio.snr_file",
        without_effect,
    ]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("[graph]\nkind = 'rign'\nradius_m = 70", "graph.kind = 'rign': expected "),
        ("[graph]\nkind = 'ring'\nradius_m = -1", "graph.radius_m = -1: must be "),
        (
            "[aggregation]\ntype = 'tree'\nchunks = 4",
            "unknown setting 'aggregation.type': did you mean 'kind'?",
        ),
    ],
)
def test_invalid_setting_has_one_error(resolved, text, error):
    assert resolved(text).startswith(error)
    assert "no effect" not in resolved(text)


@pytest.mark.parametrize(
    ("key", "value", "implied"),
    [
        ("radio.snr_db", "3", {"radio.snr": "given"}),
        ("graph.radius_m", "30", {"graph.kind": "geometric"}),
        ("training.adamw_betas", "[0.5, 0.5]", {"training.optimiser": "adamw"}),
        ("radio.analog.refresh_rounds", "3", {"radio.analog.payload": "differences", "radio.kind": "analog"}),
        ("theory.smoothness", "3", {"training.local_steps": 5}),  # plans read it
    ],
)
def test_implied_settings(resolved, key, value, implied):
    section, _, name = key.rpartition(".")
    for experiment in (resolved(f"[{section}]\n{name} = {value}"), resolved("", f"{key}={value}")):
        assert {other: value_of(experiment, other) for other in implied} == implied


@pytest.mark.parametrize("override", ["graph.kind=ring", "aggregation.kind=none"])
def test_override_drops_settings_of_file(resolved, override):
    experiment = resolved(GEOMETRIC, override)
    assert experiment == resolved("", override).model_copy(
        update={"graph": experiment.graph, "aggregation": experiment.aggregation}
    )
    assert experiment.graph.radius_m == Experiment().graph.radius_m
    assert resolved("[radio]\nsnr_db = 3", "radio.snr=geometry") == Experiment()


def test_experiment_of_a_run_can_be_read(resolved):
    """What a comparison disables has its default in the file of its run."""
    alone = resolved(GEOMETRIC).model_copy(update={"aggregation": Aggregation(kind="none")})
    assert alone.graph.radius_m != without_inactive(alone).graph.radius_m
    assert resolved(dump(alone)) == without_inactive(alone)


def test_sweep_over_inactive_key(small):
    points = lay_out_grid(small, (), parse_axes(["radio.snr_db=0:20:10"])).points
    assert [point.experiment.radio.snr for point in points] == ["given"] * 3
    error = r"^radio\.snr=geometry radio\.snr_db=0: radio\.snr_db has no effect"
    with pytest.raises(BadInput, match=error):
        lay_out_grid(small, (), parse_axes(["radio.snr=geometry", "radio.snr_db=0:20:10"]))
    kinds = lay_out_grid(small, ["graph.radius_m=80"], parse_axes(["graph.kind=geometric"])).points
    assert kinds[0].experiment.graph.radius_m == 80


def test_inactive_keys_on_link_bench():
    def set_up_with(*overrides, **numbers):
        named = {name.replace("_", "-"): value for name, value in numbers.items()}
        return set_up(LinkOptions(overrides=overrides, numbers=named))

    for override in ("graph.kind=complete", "radio.path_loss_exponent=4"):
        with pytest.raises(BadInput, match="has no effect on a single link"):
            set_up_with(override)
    assert set_up_with("radio.cast=unicast", "radio.code_rate=0.5")
    assert set_up_with("radio.path_loss_exponent=4", distance_m=50)


def test_override_drops_settings_before_they_are_checked(resolved):
    torus = "[graph]\nkind = 'torus'\n[radio]\ntx_power_dbm = [1, 2, 3, 4, 5, 6, 7, 8]"
    assert resolved(torus, "devices=7", "aggregation.kind=none").devices == 7
    assert "7 devices do not fill a grid" in resolved(torus, "devices=7", "radio.kind=ideal")


def test_harmless_values_imply_nothing(resolved):
    text = "[radio]\ncarrier_hz = 2.4e9\nshared_bandwidth = false\n[runtime]\ntime_scale = 1.0"
    assert resolved(text) == Experiment()


def test_axis_drops_overrides(small):
    """A `--set` beside an axis applies to the points in which it has an effect."""
    ring, geometric = lay_out_grid(
        small, ["graph.radius_m=80"], parse_axes(["graph.kind=ring,geometric"])
    ).points
    assert (ring.experiment.graph.radius_m, geometric.experiment.graph.radius_m) == (60, 80)
    assert load(small, ["graph.radius_m=80"], ["graph.kind=ring"]) == ring.experiment
