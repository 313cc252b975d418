"""Radio settings in experiment files: invalid values, contradictions, and round trips."""

import json
import math
import re
import tomllib

import pytest

from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import without_inactive
from protocol.experiment.files.resolve import parse
from protocol.experiment.files.toml_file import dump, load, schema
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.budget import Budget
from protocol.experiment.sections.contention import Contention
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.phy import PhySection
from protocol.experiment.sections.radio import MIN_SEND_PROBABILITY, Analog, Device, Mobility, Radio
from protocol.experiment.sections.runtime import Runtime
from protocol.theory.fading_distributions import survival_probability

SECTIONS = {
    "radio": Radio,
    "radio.analog": Analog,
    "radio.phy": PhySection,
    "mobility": Mobility,
    "device": Device,
    "aggregation": Aggregation,
    "runtime": Runtime,
}

OWN = {"options", "rule", "transceiver", "channel"}
"""Keys that only custom components need."""


def fault(path, overrides=()):
    """Return the error of a file, after checking that it is one line and starts with the name of the file."""
    with pytest.raises(BadInput) as caught:
        load(path, overrides)
    message = str(caught.value)
    source = f"{path} with --set" if overrides else str(path)
    assert message.startswith(f"{source}: ")
    assert len(message.splitlines()) == 1
    return message.removeprefix(f"{source}: ")


NO_BOOLEAN = "input should be a valid boolean, unable to interpret input"
NO_STRING = "input should be a valid string"

# An invalid value of every key, and the error message after the key and its value.
BAD_VALUES = {
    "radio": {
        "kind": ("'optical'", "expected 'ideal', 'digital' or 'analog'"),
        "tx_power_dbm": ("61", "must be >= -60 and <= 60 dBm"),
        "bandwidth_hz": ("-1", "must be >= 1 and <= 1e+12 Hz"),
        "noise_density_dbm_hz": ("1", "must be >= -250 and <= 0 dBm/Hz"),
        "noise_figure_db": ("-1", "must be >= 0 and <= 50 dB"),
        "tx_antenna_gain_dbi": ("-31", "must be >= -30 and <= 60 dBi"),
        "rx_antenna_gain_dbi": ("61", "must be >= -30 and <= 60 dBi"),
        "snr": ("'measured'", "expected 'geometry', 'given', 'matrix', 'trace' or 'none'"),
        "packet_loss": ("1", "must be >= 0 and < 1"),
        "ber": ("0.6", "must be >= 0 and <= 0.5"),
        "snr_db": ("201", "must be >= -100 and <= 200 dB"),
        "snr_file": ("7", NO_STRING),
        "path_loss": ("'friis'", "expected 'log_distance', 'free_space' or '3gpp'"),
        "path_loss_exponent": ("0.5", "must be >= 1 and <= 8"),
        "reference_loss_db": ("-1", "must be >= 0 and <= 200 dB"),
        "carrier_hz": ("999999", "must be >= 1e+06 and <= 1e+12 Hz"),
        "shadowing_std_db": ("31", "must be >= 0 and <= 30 dB"),
        "fading": ("'rice'", "expected 'none', 'rayleigh', 'rician' or 'nakagami'; did you mean 'rician'?"),
        "rician_k": ("-1", "must be >= 0 and <= 10000"),
        "nakagami_m": ("0.4", "must be >= 0.5 and <= 1000"),
        "coherence_packets": ("-1", "must be >= 0"),
        "coherence_rounds": ("0", "must be >= 1"),
        "doppler_hz": ("-1", "must be >= 0 Hz"),
        "modulation": ("'fm'", "expected 'bpsk', 'qpsk', 'qam16', 'qam64', 'qam256' or 'shannon'"),
        "spectral_efficiency": ("0", "must be >= 0.001 and <= 20"),
        "rate": ("'fast'", "expected 'fixed' or 'adaptive'"),
        "target_packet_loss": ("1", "must be > 0 and < 1"),
        "code_rate": ("1.5", "must be > 0 and <= 1"),
        "coding_gain_db": ("21", "must be >= 0 and <= 20 dB"),
        "packet_errors": ("'measured'", "expected a file such as errors.csv, or 'formula' or 'sionna'"),
        "burst_packets": ("-1", "must be >= 0 and <= 1e+06"),
        "burst_share": ("0", "must be > 0 and < 1"),
        "burst_ber": ("0.6", "must be > 0 and <= 0.5"),
        "arq": ("'go_back_n'", "expected 'none' or 'selective_repeat'"),
        "max_attempts": ("65", "must be >= 1 and <= 64"),
        "bad_packets": ("'mend'", "expected 'erase' or 'accept'"),
        "max_abs_value": ("inf", "must be finite and > 0"),
        "symmetric": ("'maybe'", NO_BOOLEAN),
        "access": ("'cdma'", "expected 'tdma', 'parallel', 'aloha' or 'csma'"),
        "sensing": ("'range'", "expected 'graph' or 'power'"),
        "contention": ("7", "expected a section with settings"),
        "side_information": ("'none'", "expected 'sent' or 'free'"),
        "grid": ("'tight'", "expected 'continuous' or 'fitted'"),
        "duty_cycle": ("0", "must be >= 1e-06 and <= 1"),
        "shared_bandwidth": ("7", NO_BOOLEAN),
        "interference": ("'ignore'", "expected 'avoid', 'add' or 'none'"),
        "interference_margin_db": ("-1", "must be >= 0 and <= 100 dB"),
        "cast": ("'multicast'", "expected 'broadcast' or 'unicast'"),
        "loss_unit": ("'x'", "expected 'packet' or 'message'"),
        "channel": ("'mimo'", "expected 'built_in'"),
        "transceiver": ("'mimo'", "expected 'inversion'"),
        "phy": ("7", "expected a section with settings"),
        "analog": ("7", "expected a section with settings"),
    },
    "radio.phy": {
        "kind": ("'ble'", "expected 'textbook', 'oqpsk', 'gfsk', 'ofdm' or 'chirp'"),
        "decoder": ("'ideal'", "expected 'auto', 'hard' or 'soft'"),
        "preamble_symbols": ("-1", "must be >= 0 and <= 100000"),
        "header_bytes": ("-1", "must be >= 0 and <= 1000 bytes"),
        "max_payload_bytes": ("0", "must be >= 1 and <= 65536 bytes"),
        "gap_s": ("150", "must be >= 0 and <= 10 seconds"),
        "spreading_factor": ("13", "must be >= 7 and <= 12"),
    },
    "radio.analog": {
        "superposition": ("'none'", "expected 'over_the_air' or 'orthogonal'"),
        "gain_threshold": ("101", "must be >= 0 and <= 100"),
        "gain_error_variance": ("-1", "must be >= 0 and <= 1"),
        "power_limit": ("'average'", "expected 'peak' or 'mean'"),
        "payload": ("'gradients'", "expected 'models' or 'differences'"),
        "refresh_rounds": ("-1", "must be >= 0"),
    },
    "mobility": {
        "kind": ("'brownian'", "expected 'none', 'random_waypoint' or 'trace'"),
        "speed_m_s": ("-1", "must be >= 0 and <= 1000 m/s"),
        "speed_min_m_s": ("0", "must be > 0 and <= 1000 m/s"),
        "speed_max_m_s": ("1001", "must be > 0 and <= 1000 m/s"),
        "pause_s": ("-1", "must be >= 0 and <= 1e+06 seconds"),
        "round_s": ("0", "must be > 0 and <= 1e+06 seconds"),
    },
    "device": {
        "cpu_hz": ("0", "must be >= 1 and <= 1e+12 Hz"),
        "frequency": ("'turbo'", "expected 'fixed' or 'deadline'"),
        "cpu_min_hz": ("0", "must be >= 1 and <= 1e+12 Hz"),
        "flops_per_cycle": ("0", "must be >= 0.001 and <= 1e+09"),
        "cycles_per_sample": ("-1", "must be >= 0 and <= 1e+15"),
        "switched_capacitance": ("1", "must be >= 0 and <= 1e-15"),
        "compute": ("'guessed'", "expected 'modelled', 'measured' or 'wall'"),
        "tx_circuit_power_w": ("-1", "must be >= 0 and <= 1000 W"),
        "amplifier_efficiency": ("30", "must be >= 0.001 and <= 1"),
        "rx_power_w": ("-1", "must be >= 0 and <= 1000 W"),
        "idle_power_w": ("1001", "must be >= 0 and <= 1000 W"),
        "sleep_power_w": ("1001", "must be >= 0 and <= 1000 W"),
    },
    "aggregation": {
        "kind": ("'star'", "expected 'gossip', 'tree', 'ring', 'auto', 'server' or 'none'"),
        "server_trains": ("3", "input should be a valid boolean, unable to interpret input"),
        "relays": ("-1", "must be >= 0 and < 16384"),
        "downlink": ("'free'", "expected 'radio' or 'ideal'"),
        "clusters": ("0", "must be >= 1 and <= 256"),
        "cluster_rounds": ("0", "must be >= 1 and <= 1000"),
        "participation": ("0", "must be > 0 and <= 1"),
        "epoch_rounds": ("0", "must be >= 1 and <= 1000000"),
        "chunks": ("0", "must be >= 1 and <= 4096"),
        "gossip_steps": ("1001", "must be >= 1 and <= 1000"),
        "staleness_rounds": ("-1", "must be >= 0 and <= 1000"),
        "overlap_steps": ("-1", "must be >= 0 and <= 1000000"),
        "round_deadline_air_s": ("0", "must be > 0 seconds"),
        "step": ("1.5", "must be > 0 and <= 1"),
        "rule": (
            "'vote'",
            "expected 'weighted_mean', 'trimmed_mean', 'median', 'krum', 'clipping' or 'nearest_neighbours'",
        ),
        "method": (
            "'vote'",
            "expected 'mixing', 'gradient_tracking', 'push_sum' or 'sparseloco'; named methods are set by "
            "`method`, outside of any section",
        ),
        "tolerated": ("-1", "must be >= 0 and < 16384"),
        "correction": (
            "'exact'",
            "expected 'auto', 'none', 'exact_diffusion', 'quasi_global', 'outer' or 'scaffold'",
        ),
        "correction_step": ("0", "must be > 0 and <= 1"),
        "correction_scale": ("'same'", "expected 'own' or 'common'"),
        "quasi_global_momentum": ("1", "must be > 0 and < 1"),
        "outer_momentum": ("1", "must be >= 0 and < 1"),
        "outer_rate": ("0", "must be finite and > 0"),
        "error_decay": ("2", "must be >= 0 and <= 1"),
        "resync": ("2", "input should be a valid boolean, unable to interpret input"),
        "outer_adam": ("2", "input should be a valid boolean, unable to interpret input"),
        "outer_nesterov": ("2", "input should be a valid boolean, unable to interpret input"),
        "secure": ("2", "input should be a valid boolean, unable to interpret input"),
        "final_average": ("2", "input should be a valid boolean, unable to interpret input"),
        "step_decay_rounds": ("0", "must be > 0"),
        "step_exponent": ("-1", "must be >= 0 and <= 1"),
    },
    "runtime": {
        "liveness_wall_s": ("0", "must be > 0 and <= 86400 seconds"),
        "flatten_gpu_model": ("3", "input should be a valid boolean, unable to interpret input"),
        "keepalive_wall_s": ("-1", "must be >= 0 and <= 3600 seconds"),
        "outage_wall_s": ("-1", "must be >= 0 seconds"),
        "coordinator_grace_s": ("-1", "must be >= 0 seconds"),
        "round_deadline_wall_s": ("0", "must be > 0 seconds"),
        "start_devices": ("-1", "must be >= 0 and <= 16384"),
        "restarts": ("-1", "must be >= 0 and <= 1000000"),
        "join_wall_s": ("86401", "must be > 0 and <= 86400 seconds"),
        "checkpoint_every": ("-1", "must be >= 0 and <= 10000000"),
        "site_files": ("'here'", "expected 'coordinator' or 'local'"),
        "torch_threads": ("0", "must be >= 1 and <= 1024"),
        "clock": ("'real'", "expected 'virtual', 'paced' or 'wall'"),
        "time_scale": ("0", "must be > 0 and <= 1e+06"),
        "deadline_slack_wall_s": ("61", "must be > 0 and <= 60 seconds"),
    },
}


@pytest.mark.parametrize("section", SECTIONS)
def test_bad_values_cover_all_keys(section):
    assert BAD_VALUES[section].keys() == SECTIONS[section].model_fields.keys() - {"options"}


@pytest.mark.parametrize(
    ("section", "key"), [(section, key) for section, keys in BAD_VALUES.items() for key in keys]
)
def test_bad_values(write, section, key):
    value, says = BAD_VALUES[section][key]
    shown = repr(float(value)) if value == "inf" else value
    assert fault(write(f"[{section}]\n{key} = {value}\n")) == f"{section}.{key} = {shown}: {says}"


@pytest.mark.parametrize(
    ("section", "key"),
    [
        (section, key)
        for section, model in SECTIONS.items()
        for key, field in model.model_fields.items()
        if isinstance(field.default, float)
    ],
)
@pytest.mark.parametrize("value", ["nan", "'many'"])
def test_floats_refuse_other_values(write, section, key, value):
    message = fault(write(f"[{section}]\n{key} = {value}\n"))
    assert message.startswith(f"{section}.{key} = {value}: ")


@pytest.mark.parametrize("key", ["rician_k", "burst_share", "time_scale"])
def test_key_in_the_wrong_section(write, key):
    home = next(name for name, model in SECTIONS.items() if key in model.model_fields)
    message = fault(write(f"[codec]\n{key} = 1\n"))
    assert message == f"unknown setting 'codec.{key}': did you mean '{home}.{key}'?"


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("[radio.analog]\ngain_treshold = 1", "'radio.analog.gain_treshold': did you mean 'gain_threshold'?"),
        ("[radio.analog]\npayloads = 1", "'radio.analog.payloads': did you mean 'payload'?"),
        ("[radio.analog]\nfading = 'none'", "'radio.analog.fading': did you mean 'radio.fading'?"),
        (
            "[radio.analog]\nzzz = 1",
            "'radio.analog.zzz': expected one of: gain_error_variance, gain_threshold, payload, "
            "power_limit, refresh_rounds, superposition",
        ),
        ("[analog]\npayload = 'models'", "'analog': did you mean 'radio.analog'?"),
        ("[radio]\npayload = 'models'", "'radio.payload': did you mean 'radio.analog.payload'?"),
        (
            "[mobility]\ngain_threshold = 1",
            "'mobility.gain_threshold': did you mean 'radio.analog.gain_threshold'?",
        ),
        ("[radio.analogue]\n", "'radio.analogue': did you mean 'analog'?"),
        ("[mobility]\nspeed_ms = 1", "'mobility.speed_ms': did you mean 'speed_m_s'?"),
        ("[device]\ncpu_ghz = 1", "'device.cpu_ghz': did you mean 'cpu_hz'?"),
        ("[radio]\nmax_retries = 1", "'radio.max_retries': did you mean 'max_attempts'?"),
        ("[aggregation]\nsteps = 1", "'aggregation.steps': did you mean 'step'?"),
    ],
)
def test_unknown_key_names_nearest(write, text, says):
    assert fault(write(text)) == f"unknown setting {says}"


SILENT = (
    "silences every link: with radio.fading = {} the power gain (mean 1) exceeds it with a probability "
    "below 1e-06; lower it"
)

STALE = (
    "{}: needs synchronous rounds, so it cannot be combined with aggregation.staleness_rounds = 2; {}, or "
    "set aggregation.staleness_rounds = 0"
)
ANALOG = (
    "{}: needs digital packets, so it cannot be combined with radio.kind = analog; {}, or set "
    "radio.kind = digital"
)
ONE_SIDED = ["radio.symmetric=false", "aggregation.staleness_rounds=2"]

CONTRADICTIONS = {
    "stale frames along a tree": (
        [*ONE_SIDED, "aggregation.kind=tree"],
        "aggregation.staleness_rounds = 2: needs gossip, so it cannot be combined with aggregation.kind = "
        "tree; set aggregation.staleness_rounds = 0, or set aggregation.kind = gossip",
    ),
    "stale frames in gossip steps": (
        [*ONE_SIDED, "aggregation.gossip_steps=3"],
        STALE.format("aggregation.gossip_steps = 3", "set aggregation.gossip_steps = 1"),
    ),
    "stale frames until a deadline": (
        [*ONE_SIDED, "aggregation.round_deadline_air_s=0.5"],
        STALE.format("aggregation.round_deadline_air_s = 0.5", "leave out aggregation.round_deadline_air_s"),
    ),
    "stale sums": (
        ["radio.kind=analog", "aggregation.staleness_rounds=2"],
        STALE.format("radio.kind = analog", "set radio.kind = digital"),
    ),
    "stale frames with symmetric losses": (
        ["radio.symmetric=true", "aggregation.staleness_rounds=2"],
        STALE.format("radio.symmetric = true", "set radio.symmetric = false"),
    ),
    "stale frames with their flipped bits": (
        [*ONE_SIDED, "radio.bad_packets=accept"],
        STALE.format("radio.bad_packets = accept", "set radio.bad_packets = erase"),
    ),
    "stale frames with adaptive local steps": (
        [*ONE_SIDED, "budget.joules=9", "training.local_steps=adaptive"],
        STALE.format("training.local_steps = adaptive", "set training.local_steps to a number"),
    ),
    "a matrix without a file": (
        ["radio.snr=matrix"],
        "radio.snr = matrix: needs radio.snr_file",
    ),
    "bursts of less than a packet": (
        ["radio.burst_packets=0.5"],
        "radio.burst_packets = 0.5: must be 0 (no bursts) or at least 1",
    ),
    "more bursts than fit": (
        ["radio.burst_packets=3", "radio.burst_share=0.8"],
        "radio.burst_share = 0.8: must be at most 0.75 with bursts of 3 packets, since at least one packet "
        "lies between two bursts",
    ),
    "sionna without a code": (
        ["radio.packet_errors=sionna"],
        "radio.packet_errors = sionna: needs a code; set radio.code_rate below 1",
    ),
    "sionna with a second gain": (
        ["radio.code_rate=0.5", "radio.coding_gain_db=3", "radio.packet_errors=sionna"],
        "radio.packet_errors = sionna: needs an LDPC code, whose tables include the coding gain, so it "
        "cannot be combined with radio.coding_gain_db = 3; set radio.packet_errors = formula, or set "
        "radio.coding_gain_db = 0",
    ),
    "a threshold that silences rayleigh": (
        ["radio.kind=analog", "radio.analog.gain_threshold=20"],
        f"radio.analog.gain_threshold = 20: {SILENT.format('rayleigh')}",
    ),
    "a threshold that silences rician": (
        ["radio.kind=analog", "radio.rician_k=99", "radio.analog.gain_threshold=2"],
        f"radio.analog.gain_threshold = 2: {SILENT.format('rician')}",
    ),
    "a threshold that silences nakagami": (
        [
            "radio.kind=analog",
            "radio.nakagami_m=99",
            "radio.analog.gain_threshold=2",
        ],
        f"radio.analog.gain_threshold = 2: {SILENT.format('nakagami')}",
    ),
    "analog in parts of the band": (
        ["radio.kind=analog", "radio.access=parallel", "radio.shared_bandwidth=true"],
        "radio.shared_bandwidth = true: needs a radio that can use a part of the band, so it cannot be "
        "combined with radio.kind = analog; set radio.shared_bandwidth = false, or set radio.kind = digital",
    ),
    "a fade for packets and for rounds": (
        ["radio.coherence_packets=4", "radio.coherence_rounds=2"],
        "radio.coherence_rounds = 2: needs fades that last for whole rounds, so it cannot be combined with "
        "radio.coherence_packets = 4; leave out radio.coherence_rounds, or set radio.coherence_packets = 0",
    ),
    "a Doppler shift beyond every carrier": (
        ["radio.doppler_hz=1e13"],
        "radio.doppler_hz = 1e+13: must be at most 1e+12 Hz, or inf for independent fades",
    ),
    "speeds in the wrong order": (
        ["mobility.speed_min_m_s=1.5", "mobility.speed_max_m_s=1"],
        "mobility.speed_min_m_s = 1.5: must be at most mobility.speed_max_m_s = 1",
    ),
    "analog of int8": (
        ["radio.kind=analog", "codec.kind=int8"],
        ANALOG.format("codec.kind = int8", "set codec.kind = float32"),
    ),
    "analog of float16": (
        ["radio.kind=analog", "codec.kind=float16"],
        ANALOG.format("codec.kind = float16", "set codec.kind = float32"),
    ),
    "mobility with a given SNR": (
        ["mobility.kind=random_waypoint", "radio.snr=given"],
        "mobility.kind = random_waypoint: needs SNRs or links that follow from positions, so it cannot be "
        "combined with radio.snr = given; leave out mobility.kind, or set radio.snr = geometry",
    ),
    "mobility with an SNR matrix": (
        ["radio.snr=matrix", "radio.snr_file=snr.txt", "mobility.kind=random_waypoint"],
        "mobility.kind = random_waypoint: needs SNRs or links that follow from positions, so it cannot be "
        "combined with radio.snr = matrix; leave out mobility.kind, or set radio.snr = geometry",
    ),
    "mobility with interference": (
        ["mobility.kind=random_waypoint", "radio.interference=add"],
        "radio.interference = add: needs fixed positions, so it cannot be combined with mobility.kind = "
        "random_waypoint; set radio.interference to avoid or none, or leave out mobility.kind",
    ),
    "mobility with too long rounds": (
        ["mobility.kind=random_waypoint", "mobility.round_s=5001", "mobility.speed_max_m_s=20"],
        "mobility.round_s = 5001: devices of up to 20 m/s would cross an area of 100 m more than 1,000 times "
        "between two rounds; lower it",
    ),
    "a deadline without simulated time": (
        ["runtime.clock=wall", "aggregation.round_deadline_air_s=1"],
        "aggregation.round_deadline_air_s = 1: needs simulated time and energy, so it cannot be combined "
        "with runtime.clock = wall; leave out aggregation.round_deadline_air_s, or set runtime.clock to "
        "virtual or paced",
    ),
    "paced in one interpreter": (
        ["runtime.clock=paced", "transport.kind=memory"],
        "transport.kind = memory: needs devices that can take turns in one process, so it cannot be "
        "combined with runtime.clock = paced; set transport.kind = zmq, or set runtime.clock = virtual",
    ),
    "a slowest frequency above the usual one": (
        ["budget.seconds=9", "device.frequency=deadline", "device.cpu_min_hz=1.5e9"],
        "device.cpu_min_hz = 1.5e+09: must be at most 1e+09 Hz, the lowest device.cpu_hz",
    ),
    "a slowest frequency above that of one device": (
        ["budget.seconds=9", "device.frequency=deadline", "devices=3", "device.cpu_hz=[3e8,5e7,2e9]"],
        "device.cpu_min_hz = 1e+08: must be at most 5e+07 Hz, the lowest device.cpu_hz",
    ),
    "a slowest frequency above what may be drawn": (
        ["budget.seconds=9", "device.frequency=deadline", "device.cpu_hz={low=9e7, high=2e9}"],
        "device.cpu_min_hz = 1e+08: must be at most 9e+07 Hz, the lowest device.cpu_hz",
    ),
    "deadline frequency without a deadline": (
        ["device.frequency=deadline"],
        "device.frequency = deadline: needs a deadline; set budget.seconds or budget.run_seconds",
    ),
    "partial means on an analog radio": (
        ["aggregation.kind=auto", "radio.kind=analog"],
        ANALOG.format("aggregation.kind = auto", "set aggregation.kind = gossip"),
    ),
    "adaptive local steps with an analog radio": (
        ["budget.joules=9", "training.local_steps=adaptive", "radio.kind=analog"],
        ANALOG.format("training.local_steps = adaptive", "set training.local_steps to a number"),
    ),
    "adaptive local steps without a limit": (
        ["training.local_steps=adaptive"],
        "training.local_steps = adaptive: needs a limit; set a [budget], or all of "
        "theory.smoothness, gradient_variance, heterogeneity and initial_gap",
    ),
    "steps of AdamW normalised": (
        [
            "budget.joules=9",
            "training.local_steps=adaptive",
            "training.optimiser=adamw",
            "training.averaging=normalised",
        ],
        "training.averaging = normalised: needs updates that are plain sums of SGD steps, so it cannot be "
        "combined with training.optimiser = adamw; set training.averaging = plain, or set "
        "training.optimiser = sgd",
    ),
    "adaptive local steps without simulated time": (
        [
            "theory.smoothness=1",
            "theory.gradient_variance=1",
            "theory.heterogeneity=1",
            "theory.initial_gap=1",
            "training.local_steps=adaptive",
            "runtime.clock=wall",
        ],
        "training.local_steps = adaptive: needs simulated time and energy, so it cannot be combined with "
        "runtime.clock = wall; set training.local_steps to a number, or set runtime.clock to virtual or "
        "paced",
    ),
    "measured over several threads": (
        ["device.compute=measured", "runtime.torch_threads=2"],
        "device.compute = measured: needs computing in one CPU thread, whose processor time it measures, so "
        "it cannot be combined with runtime.torch_threads = 2; set device.compute = modelled, or set "
        "runtime.torch_threads = 1",
    ),
}


@pytest.mark.parametrize("what", CONTRADICTIONS)
def test_contradictions(write, what):
    settings, says = CONTRADICTIONS[what]
    assert re.sub(r" \(reason: [\w ,]+\)", "", fault(write(""), settings)) == says  # see test_traits.py


@pytest.mark.parametrize(
    "what", [what for what, (settings, _) in CONTRADICTIONS.items() if len(settings) > 1]
)
def test_contradictions_without_last_setting(write, what):
    settings, _ = CONTRADICTIONS[what]
    load(write(""), settings[:-1])


def test_measured_computing_excludes_both_a_deadline_frequency_and_its_budget(write):
    with pytest.raises(BadInput, match=r"2 errors\n  budget.seconds .*\n  device.frequency .* in advance"):
        load(write(""), ["budget.seconds=9", "device.frequency=deadline", "device.compute=measured"])


@pytest.mark.parametrize(
    "settings",
    [
        ["radio.kind=analog", "radio.analog.gain_threshold=13"],  # exp(-13) = 2e-6
        ["radio.burst_packets=1", "radio.burst_share=0.5"],
        ["radio.burst_packets=3", "radio.burst_share=0.75"],
        ["radio.coherence_packets=4", "radio.coherence_rounds=1"],
        ["radio.packet_errors=sionna", "radio.code_rate=0.5"],
        ["radio.kind=analog", "radio.access=parallel"],
        ["mobility.speed_min_m_s=2", "mobility.speed_max_m_s=2"],
        ["runtime.clock=wall", "transport.kind=memory"],
        ["device.compute=measured", "runtime.torch_threads=1"],
        ["radio.doppler_hz=inf"],
        ["radio.doppler_hz=0"],
        ["radio.doppler_hz=1e12"],
        ["aggregation.step_decay_rounds=inf"],
    ],
    ids=" ".join,
)
def test_values_at_their_limits(write, settings):
    load(write(""), settings)


@pytest.mark.parametrize(
    ("fading", "threshold"),
    [
        ({"fading": "rayleigh"}, -math.log(MIN_SEND_PROBABILITY)),
        ({"fading": "none"}, 1.0),
        ({"fading": "rician", "rician_k": 6.0}, None),
        ({"fading": "nakagami", "nakagami_m": 2.0}, None),
    ],
    ids=lambda value: str(value),
)
def test_largest_gain_threshold(fading, threshold):
    kind = Radio(**fading).fade
    if threshold is None:  # by bisection of the survival function
        low, high = 0.0, 100.0
        for _ in range(60):
            middle = (low + high) / 2
            low, high = (
                (middle, high)
                if survival_probability(kind, middle) >= MIN_SEND_PROBABILITY
                else (low, middle)
            )
        threshold = low
    Radio(kind="analog", analog=Analog(gain_threshold=threshold * (1 - 1e-6)), **fading)
    with pytest.raises(ValueError, match="silences every link"):
        Radio(kind="analog", analog=Analog(gain_threshold=threshold * (1 + 1e-6)), **fading)


@pytest.mark.parametrize(
    ("override", "value"),
    [
        ("radio.analog.payload=differences", "differences"),
        ("radio.analog.superposition = orthogonal", "orthogonal"),
        ("radio.analog.refresh_rounds=3", 3),
        ("radio.analog.gain_threshold=0.25", 0.25),
        ("radio.doppler_hz=inf", math.inf),
        ("runtime.clock=paced", "paced"),
        ("device.idle_power_w=0", 0),
        ("mobility.kind=random_waypoint", "random_waypoint"),
    ],
)
def test_nested_overrides(write, override, value):
    found = load(write("[radio.analog]\ngain_error_variance = 0.5\n"), [override])
    assert found.radio.analog.gain_error_variance == 0.5  # other keys are unchanged
    for part in override.partition("=")[0].strip().split("."):
        found = getattr(found, part)
    assert found == value


@pytest.mark.parametrize(
    ("override", "says"),
    [
        ("radio.analog.payload=x", "radio.analog.payload = 'x': expected 'models' or 'differences'"),
        ("radio.analog=over_the_air", "radio.analog = 'over_the_air': expected a section with settings"),
        ("radio.analog.x.y=1", "unknown setting 'radio.analog.x'"),
        ("radio.fading.kind=none", "radio.fading = {'kind': 'none'}: expected 'none', "),
    ],
)
def test_invalid_overrides(write, override, says):
    assert says in fault(write(""), [override])


def test_schema():
    found = json.loads(schema())["$defs"]
    for name, model in SECTIONS.items():
        properties = found[model.__name__]["properties"]
        properties.pop("profile", None)  # a name for other keys
        assert properties.keys() == model.model_fields.keys()
        for key, entry in properties.items():
            assert "default" in entry, f"{name}.{key} has no default"
            if "$ref" not in entry:  # a section has keys of its own
                assert entry["description"].endswith("."), f"{name}.{key} has no help"
    assert found["Radio"]["properties"]["bandwidth_hz"] | {"description": ""} == {
        "default": 1e6,
        "description": "",
        "minimum": 1,
        "maximum": 1e12,
        "title": "Bandwidth Hz",
        "type": "number",
    }
    assert found["Radio"]["properties"]["doppler_hz"]["default"] == "inf"
    assert found["Analog"]["properties"]["payload"]["enum"] == ["models", "differences"]


# Every key has a value other than its default, in two experiments, since some contradict each other.
SETTINGS = Experiment(
    devices=9,
    training=Training(momentum=0.5),
    graph=Graph(kind="torus", rows=3),
    codec=Codec(packet_bytes=256),
    aggregation=Aggregation(
        kind="none",
        participation=0.5,
        epoch_rounds=7,
        chunks=3,
        gossip_steps=2,
        round_deadline_air_s=0.25,
        step=0.5,
        step_decay_rounds=20,
        step_exponent=0.6,
    ),
    radio=Radio(
        kind="analog",
        tx_power_dbm=3.0,
        bandwidth_hz=2e6,
        noise_density_dbm_hz=-170.0,
        noise_figure_db=5.0,
        tx_antenna_gain_dbi=2.0,
        rx_antenna_gain_dbi=-1.5,
        snr="given",
        snr_db=1 / 3,
        snr_file="/measured/snr.txt",
        path_loss="3gpp",
        path_loss_exponent=3.7,
        reference_loss_db=38.5,
        carrier_hz=5.9e9,
        shadowing_std_db=6.0,
        fading="nakagami",
        rician_k=2.5,
        nakagami_m=1.5,
        coherence_packets=7,
        doppler_hz=12.5,
        modulation="qam64",
        spectral_efficiency=0.5,
        rate="adaptive",
        target_packet_loss=0.05,
        code_rate=0.5,
        coding_gain_db=4.0,
        burst_packets=5.0,
        burst_share=0.2,
        burst_ber=0.25,
        arq="selective_repeat",
        max_attempts=6,
        bad_packets="accept",
        max_abs_value=50.0,
        symmetric=False,
        access="parallel",
        interference="add",
        interference_margin_db=3.0,
        cast="unicast",
        analog=Analog(
            superposition="orthogonal",
            gain_threshold=0.2,
            gain_error_variance=0.01,
            payload="differences",
            refresh_rounds=5,
        ),
    ),
    device=Device(
        cpu_hz=2e9,
        cycles_per_sample=1e6,
        switched_capacitance=2e-28,
        compute="measured",
        rx_power_w=0.1,
        idle_power_w=0.02,
    ),
    runtime=Runtime(
        liveness_wall_s=20,
        coordinator_grace_s=7,
        outage_wall_s=8,
        keepalive_wall_s=5,
        flatten_gpu_model=True,
        site_files="local",
        restarts=5,
        join_wall_s=60,
        clock="paced",
        time_scale=2.5,
        deadline_slack_wall_s=0.1,
    ),
)
OTHERS = Experiment(
    aggregation=Aggregation(
        staleness_rounds=2,
        correction="none",
        tolerated=2,
        correction_step=0.2,
        correction_scale="common",
        quasi_global_momentum=0.5,
        outer_momentum=0.9,
        outer_rate=0.5,
        outer_nesterov=True,
    ),
    radio=Radio(
        symmetric=False,
        coherence_rounds=3,
        packet_errors="sionna",
        code_rate=0.5,
        access="parallel",
        shared_bandwidth=True,
        side_information="free",
        analog=Analog(power_limit="mean"),
    ),
    mobility=Mobility(
        kind="random_waypoint", speed_min_m_s=1.5, speed_max_m_s=15.0, pause_s=3.0, round_s=0.5
    ),
    device=Device(frequency="deadline", cpu_min_hz=2e8, cycles_per_sample="auto", flops_per_cycle=4),
    budget=Budget(run_seconds=100),
    runtime=Runtime(torch_threads=2, checkpoint_every=7),
)
TRACKING = Experiment(
    aggregation=Aggregation(method="gradient_tracking", final_average=True, error_decay=0.5, resync=False),
    radio=Radio(
        grid="continuous",
        contention=Contention(max_repeats=3),
        duty_cycle=0.1,
        sensing="graph",
        phy=PhySection(decoder="soft"),
    ),
)
GIVEN = [Experiment(radio=Radio(snr="none", **{key: 0.1})) for key in ("packet_loss", "ber")]
GIVEN.append(Experiment(radio=Radio(snr="none", packet_loss=0.1, loss_unit="message")))
SLEEPING = Experiment(graph=Graph(sleep_share=0.1), device=Device(sleep_power_w=1e-5))
CHIRPS = PhySection(
    kind="chirp", preamble_symbols=2.5, header_bytes=1, max_payload_bytes=9, gap_s=0.1, spreading_factor=8
)
REAL = Experiment(radio=Radio(phy=CHIRPS), device=Device(tx_circuit_power_w=0.1, amplifier_efficiency=0.5))
FEDADAM = Experiment(
    aggregation=Aggregation(kind="server", correction="outer", outer_adam=True, clusters=2, cluster_rounds=3)
)
STATION = Experiment(aggregation=Aggregation(kind="server", server_trains=False, downlink="ideal"))
FLEET = Experiment(runtime=Runtime(start_devices=3, round_deadline_wall_s=2.5))


def changed(experiment):
    """Return the dotted keys that differ from their defaults."""
    return {
        f"{name}.{key}"
        for name, model in SECTIONS.items()
        for key, field in model.model_fields.items()
        if getattr(section_of(experiment, name), key) != field.get_default(call_default_factory=True)
    }


def section_of(experiment, name):
    for part in name.split("."):
        experiment = getattr(experiment, part)
    return experiment


def test_round_trip_covers_all_keys():
    every = {f"{name}.{key}" for name, model in SECTIONS.items() for key in model.model_fields.keys() - OWN}
    overlapped = Experiment.model_validate({"aggregation": {"overlap_steps": 2}})
    experiments = (SETTINGS, OTHERS, TRACKING, SLEEPING, REAL, FEDADAM, STATION, FLEET, overlapped, *GIVEN)
    secure = Experiment(
        aggregation=Aggregation(secure=True), radio=Radio(kind="ideal"), runtime=Runtime(site_files="local")
    )
    relaying = Experiment(aggregation=Aggregation(relays=1))
    walking = Experiment(mobility=Mobility(kind="random_waypoint", speed_m_s=1.0))
    assert set().union(*map(changed, (*experiments, secure, relaying, walking))) == every


@pytest.mark.parametrize("experiment", [SETTINGS, OTHERS, TRACKING], ids=["config", "others", "tracking"])
def test_round_trip(experiment):
    text = dump(experiment)
    written = tomllib.loads(text)
    assert parse(written, source="") == without_inactive(experiment)
    assert Experiment.model_validate(experiment.model_dump(exclude_none=True)) == experiment
    for name, model in SECTIONS.items():
        table = written
        for part in name.split("."):
            table = table[part]
        assert table.keys() == model.model_fields.keys() - {"options"}
