"""Hardware of each device: parsing, random draws, budgets, the slowest device."""

import json
import math
import re

import numpy as np
import pytest
from scipy.stats import kstest

from protocol.errors import BadInput
from protocol.experiment.base.per_device import Uniform
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump, load, schema
from protocol.experiment.sections.budget import Budget
from protocol.experiment.sections.learning import Training
from protocol.experiment.sections.radio import Device, Radio
from protocol.experiment.sections.theory import Theory
from protocol.link.access.medium_access import plan_access
from protocol.link.access.rhythm import planned_compute_s
from protocol.link.channel import frame_layout, planned_round_s
from protocol.radio.hardware import Drawn, fleet, hardware
from protocol.random_streams import Purpose, stream
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import Welcome, from_coordinator

ANY = (
    "expected a number, a list with one number per device, or a range { low = ..., high = ... } with "
    "finite low <= high"
)
NO_NUMBER = "input should be a valid number, unable to parse string as a number"


def fault(path, overrides=()):
    with pytest.raises(BadInput) as caught:
        load(path, overrides)
    message = str(caught.value)
    assert len(message.splitlines()) == 1
    return message.removeprefix(str(path)).removeprefix(" with --set").removeprefix(": ")


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("0.5", "device.cpu_hz = 0.5: must be >= 1 and <= 1e+12 Hz"),
        ("[1e9, -3]", "device.cpu_hz = [1000000000.0, -3]: must be >= 1 and <= 1e+12 Hz"),
        ("[1e9, 2e12]", "device.cpu_hz = [1000000000.0, 2000000000000.0]: must be >= 1 and <= 1e+12 Hz"),
        ("[1, nan]", "device.cpu_hz = [1, nan]: must be >= 1 and <= 1e+12 Hz"),
        ("{ low = 0.5, high = 2 }", "device.cpu_hz = {'low': 0.5, 'high': 2}: must be >= 1 and <= 1e+12 Hz"),
        ("{ low = 2, high = 2e12 }", "device.cpu_hz = {'low': 2, 'high': 2000000000000.0}: must be >= 1 and"),
        ("{ low = 3, high = 2 }", f"device.cpu_hz = {{'low': 3, 'high': 2}}: {ANY} [Hz]"),
        ("{ low = 3, high = inf }", f"device.cpu_hz = {{'low': 3, 'high': inf}}: {ANY} [Hz]"),
        ("{ low = 3 }", f"device.cpu_hz = {{'low': 3}}: {ANY} [Hz]"),
        ("{ low = 3, hihg = 4 }", f"device.cpu_hz = {{'low': 3, 'hihg': 4}}: {ANY} [Hz]"),
        ("{}", f"device.cpu_hz = {{}}: {ANY} [Hz]"),
        ("[]", f"device.cpu_hz = []: {ANY} [Hz]"),
        ("'many'", f"device.cpu_hz = 'many': {NO_NUMBER} [Hz]"),
        ("[1, 'many']", f"device.cpu_hz = [1, 'many']: {NO_NUMBER} [Hz]"),
        ("{ low = 'few', high = 2 }", f"device.cpu_hz = {{'low': 'few', 'high': 2}}: {NO_NUMBER} [Hz]"),
        ("[[1]]", "device.cpu_hz = [[1]]: input should be a valid number [Hz]"),
    ],
)
def test_invalid_quantity(write, value, expected):
    found = fault(write(f"[device]\ncpu_hz = {value}\n"))
    assert found.startswith(expected)
    assert "more)" not in found
    assert fault(write(""), [f"device.cpu_hz={value}"]).startswith(expected)


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("device.cycles_per_sample", "[-1.0]", "must be >= 0 and <= 1e+15"),
        ("device.switched_capacitance", "[1.0]", "must be >= 0 and <= 1e-15"),
        ("radio.tx_power_dbm", "[61.0]", "must be >= -60 and <= 60 dBm"),
        ("budget.joules", "[-1.0]", "must be >= 0 J"),
        ("budget.seconds", "[-2.0]", "must be > 0 seconds"),
        ("budget.run_joules", "0", "must be > 0 J"),
        ("budget.run_seconds", "nan", "must be > 0 seconds"),
        ("budget.run_joules", "[1]", "input should be a valid number [J]"),
        ("theory.smoothness", "0", "must be finite and > 0"),
        ("theory.gradient_variance", "-1", "must be finite and >= 0"),
        ("theory.heterogeneity", "inf", "must be finite and >= 0"),
        ("theory.initial_gap", "0", "must be finite and > 0"),
        ("theory.target", "nan", "must be finite and > 0"),
        ("theory.loss_floor", "inf", "must be finite"),
    ],
)
def test_quantity_limits(write, key, value, expected):
    assert fault(write(""), ["devices=1", f"{key}={value}"]) == f"{key} = {value}: {expected}"


@pytest.mark.parametrize("key", ["radio.tx_power_dbm", "device.switched_capacitance", "budget.seconds"])
def test_list_of_wrong_length(write, key):
    message = fault(write("devices = 4\n"), [f"{key}=[0.0, 0.0, 0.0]".replace("0.0", "1e-20")])
    assert message == f"{key}: lists 3 numbers for 4 devices; expected one for each"


QUANTITIES = """\
devices = 3
[device]
cpu_hz = [1e9, 2e9, 5e8]
cycles_per_sample = { low = 1e6, high = 3e6 }
switched_capacitance = 2e-28
[radio]
tx_power_dbm = { high = 20, low = -10 }
[budget]
joules = [1, inf, 2.5]
run_joules = 6
run_seconds = 40
"""


def test_quantities_round_trip(write):
    experiment = load(write(QUANTITIES))
    assert experiment.device.cpu_hz == (1e9, 2e9, 5e8)
    assert experiment.device.cycles_per_sample == Uniform(low=1e6, high=3e6)
    assert experiment.radio.tx_power_dbm == Uniform(low=-10, high=20)
    assert experiment.budget == Budget(joules=(1, math.inf, 2.5), run_joules=6, run_seconds=40)
    assert load(write(dump(experiment))) == experiment
    welcome = Welcome(
        run_id="r", correction_epoch=0, device=1, incarnation=0, experiment=experiment, run_dir=""
    )
    assert from_coordinator(pack(welcome)) == welcome


def test_quantity_overrides(write):
    file = write(QUANTITIES)
    experiment = load(file, ["device.cpu_hz={low=1e8,high=1e9}", "radio.tx_power_dbm=[1,2,3]"])
    assert experiment.device.cpu_hz == Uniform(low=1e8, high=1e9)
    assert experiment.radio.tx_power_dbm == (1, 2, 3)
    shifted = load(file, ["device.cycles_per_sample.low=7", "device.cpu_hz=9"]).device
    assert (shifted.cycles_per_sample, shifted.cpu_hz) == (Uniform(low=7, high=3e6), 9)


def test_schema_of_quantities():
    definitions = json.loads(schema())["$defs"]
    number = {"type": "number", "minimum": -60, "maximum": 60}
    assert definitions["Radio"]["properties"]["tx_power_dbm"]["oneOf"] == [
        number,
        {"type": "array", "items": number, "minItems": 1},
        {"$ref": "#/$defs/Uniform", "properties": {"low": number, "high": number}},
    ]
    assert definitions["Uniform"]["required"] == ["low", "high"]
    assert definitions["Uniform"]["additionalProperties"] is False
    assert definitions["Budget"]["properties"]["joules"]["default"] == "inf"
    for section in (Budget, Theory):
        for key, entry in definitions[section.__name__]["properties"].items():
            assert entry["description"].endswith("."), key
            assert "default" in entry, key


UNLIKE = Experiment(
    devices=3,
    training=Training(batch_size=10, local_steps=4),
    radio=Radio(tx_power_dbm=(30.0, 20.0, 0.0)),
    device=Device(
        cpu_hz=(1e9, 2e9, 5e8),
        cycles_per_sample=(2e6, 1e6, 5e6),
        switched_capacitance=(1e-28, 2e-28, 4e-28),
        rx_power_w=0.07,
    ),
    budget=Budget(joules=(1.0, 5.0, math.inf), seconds=(10.0, 50.0, math.inf), run_joules=6, run_seconds=40),
)


def test_hardware_by_hand():
    """A local step: 10 samples of c cycles take 10 c / f seconds and cost 10 c kappa f^2 joules."""
    devices = fleet(UNLIKE)
    assert [own.local_step_air_s for own in devices] == pytest.approx([0.02, 0.005, 0.1])
    assert [own.local_step_j for own in devices] == pytest.approx([2e-3, 8e-3, 5e-3])
    assert [own.tx_power_w for own in devices] == pytest.approx([1.07, 0.17, 0.071])  # with rx_power_w
    assert {(own.rx_power_w, own.idle_power_w) for own in devices} == {(0.07, 0.01)}
    assert [hardware(UNLIKE, device) for device in range(3)] == list(devices)


def test_device_budgets():
    """The run's 6 J are 2 J for each of three devices; its 40 s are 40 s for each."""
    assert [own.budget_j for own in fleet(UNLIKE)] == [1, 2, 2]
    assert [own.budget_air_s for own in fleet(UNLIKE)] == [10, 40, 40]
    assert {(own.budget_j, own.budget_air_s) for own in fleet(Experiment())} == {(math.inf, math.inf)}


def test_planned_round_of_slowest_device():
    """Device 2 takes 0.1 s for each of four local steps."""
    assert planned_compute_s(UNLIKE) == pytest.approx(0.4)
    access = plan_access(UNLIKE, frame_layout(UNLIKE, 300), num_colours=3, max_degree=2)
    assert planned_round_s(UNLIKE, access) == pytest.approx(0.4 + access.superframe_s)


DRAWN = {
    "cpu_hz": Drawn.CPU_HZ,
    "cycles_per_sample": Drawn.CYCLES_PER_SAMPLE,
    "switched_capacitance": Drawn.SWITCHED_CAPACITANCE,
    "tx_power_dbm": Drawn.TX_POWER_DBM,
    "budget_j": Drawn.BUDGET_J,
    "budget_air_s": Drawn.BUDGET_AIR_S,
}


def drawn(num_devices, seed=1):
    """Return the random draws of many devices, scaled to [0, 1]."""
    way = Uniform(low=0, high=1e-16)
    experiment = Experiment(
        devices=num_devices,
        seed=seed,
        radio=Radio(tx_power_dbm=Uniform(low=0, high=1)),
        device=Device(
            cpu_hz=Uniform(low=1, high=2), cycles_per_sample=Uniform(low=0, high=1), switched_capacitance=way
        ),
        budget=Budget(joules=Uniform(low=1, high=2), seconds=Uniform(low=1, high=2)),
    )
    scales = {
        "cpu_hz": (1, 1),
        "switched_capacitance": (0, 1e-16),
        "budget_j": (1, 1),
        "budget_air_s": (1, 1),
    }
    found = {}
    for name in DRAWN:
        low, width = scales.get(name, (0, 1))
        found[name] = (np.array([getattr(own, name) for own in fleet(experiment)]) - low) / width
    return found


def test_draws_are_uniform_and_independent():
    shares = drawn(4096)
    # 99 % for six distributions and fifteen correlations together.
    for name, share in shares.items():
        assert kstest(share, "uniform").pvalue > 0.01 / 21, name
    correlations = np.corrcoef(list(shares.values()))[np.triu_indices(6, 1)]
    assert np.abs(correlations).max() < 3.5 / math.sqrt(4096)  # P(|normal| > 3.5) = 0.0005 = 0.01 / 21


def test_draws_by_seed_quantity_and_device():
    many, few, other = drawn(64), drawn(5), drawn(5, seed=2)
    for name, which in DRAWN.items():
        wanted = stream(1, Purpose.HARDWARE, a=which).random(64)
        assert many[name] == pytest.approx(wanted, abs=1e-9), name
        assert few[name].tolist() == many[name][:5].tolist(), name  # for any number of devices
        assert (few[name] != other[name]).all(), name


def test_stream_numbers_of_quantities():
    """A seed gives the same hardware in every version; new quantities may be added."""
    assert [(which.name, which.value) for which in Drawn] == [
        ("CPU_HZ", 0),
        ("CYCLES_PER_SAMPLE", 1),
        ("SWITCHED_CAPACITANCE", 2),
        ("TX_POWER_DBM", 3),
        ("BUDGET_J", 4),
        ("BUDGET_AIR_S", 5),
        ("HARVEST_J", 6),
        ("CAPACITY_J", 7),
    ]


@pytest.mark.parametrize("limit", ["joules=5", "seconds=[inf,5]", "run_joules=5", "run_seconds={0}"])
@pytest.mark.parametrize(
    ("setting", "expected"),
    [
        (
            "runtime.clock=wall",
            "needs simulated time and energy, .* set runtime.clock to virtual or paced",
        ),
        (
            "device.compute=measured",
            "needs the cost of computing in advance, .* set device.compute = modelled",
        ),
    ],
)
def test_incompatible_budget(write, limit, setting, expected):
    settings = ["devices=2", f"budget.{limit.format(5)}", setting]
    assert re.fullmatch(f"budget.{limit.partition('=')[0]} = .*: {expected}", fault(write(""), settings))
    load(write(""), settings[:-1])
    load(write(""), [*settings[:1], "budget.joules=[inf,inf]", setting])  # no limit at all
