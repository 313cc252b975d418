"""The `hearsay` command: errors for bad input, plans, and imports."""

import json
import subprocess
import sys
from importlib import import_module

import pytest

from tests.support.runs import (
    ACK_AIR_S,
    COMPUTE_AIR_S,
    FRAME_AIR_S,
    HEADER_AIR_S,
    NUM_PACKETS,
    NUM_PARAMETERS,
    RUN_WALL_S,
    SUPERFRAME_AIR_S,
)


def hearsay(*arguments, cwd=None):
    return subprocess.run(
        [sys.executable, "-m", "coordinator", *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=RUN_WALL_S,
        check=False,
        cwd=cwd,
    )


def loaded_by(*imports):
    """Import modules step by step in a new Python; return the packages that are loaded after each step."""
    code = "".join(f"import sys, {modules}; print(*sys.modules)\n" for modules in imports)
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=RUN_WALL_S, check=True
    )
    return [{name.partition(".")[0] for name in line.split()} for line in done.stdout.splitlines()]


UNUSABLE_LINKS = {
    "no usable link": (["--set", "radio.tx_power_dbm=-60"], "no link can deliver packets: the best has"),
    "a threshold above nearly every fade": (
        # A gain of 11.5 occurs once in 100,000 fades, so no run ever sees one.
        ["--set", "radio.kind=analog", "--set", "radio.analog.gain_threshold=11.5"],
        "radio.analog.gain_threshold = 11.5 silences every link; lower it",
    ),
}
BAD = {
    "misspelt key": (["--set", "radio.tx_powr_dbm=1"], "did you mean 'tx_power_dbm'?"),
    "misspelt section": (["--set", "radoi.modulation=bpsk"], "did you mean 'radio'?"),
    "out of range": (["--set", "radio.tx_power_dbm=99"], ">= -60 and <= 60 dBm"),
    "not a number": (["--set", "rounds=many"], "rounds"),
    "unknown choice": (["--set", "radio.modulation=qam3"], "'bpsk', 'qpsk'"),
    "no value": (["--set", "rounds"], "expected KEY=VALUE, as in graph.kind=ring"),
    "disconnected graph": (["--set", "graph.kind=geometric", "--set", "graph.radius_m=1"], "graph.radius_m"),
    "unknown comparison": (["--compare", "isolatd"], "did you mean 'isolated'?"),
    "a comparison twice": (["--compare", "ideal,ideal"], "name each one once"),
    "odd degree of an odd graph": (
        ["--set", "devices=5", "--set", "graph.kind=expander", "--set", "graph.degree=3"],
        "use an even degree or an even number of devices",
    ),
    "a folder name too long": (["--out", "x" * 300], "cannot be created"),
    "a number without end": (["--set", "seed=0x" + "f" * 5000], "a number of thousands of digits"),
    "no edges file": (["--set", "graph.kind=edges", "--set", "graph.file=none.txt"], "none.txt"),
    "a misspelt key of a section in a section": (
        ["--set", "radio.analog.payloads=models"],
        "unknown setting 'radio.analog.payloads': did you mean 'payload'?",
    ),
    "no matrix file": (["--set", "radio.snr=matrix", "--set", "radio.snr_file=none.txt"], "none.txt"),
    "a threshold above every fade": (
        ["--set", "radio.kind=analog", "--set", "radio.analog.gain_threshold=20"],
        "radio.analog.gain_threshold = 20: silences every link",
    ),
    **UNUSABLE_LINKS,
}


@pytest.mark.parametrize("fault", BAD)
def test_bad_input_is_refused(shell, small, tmp_path, fault):
    arguments, what = BAD[fault]
    code, stdout, stderr = shell("run", small, *arguments)
    assert (code, stdout) == (2, ""), stderr
    assert len(stderr.splitlines()) == 1
    assert what in stderr
    assert [p.name for p in tmp_path.iterdir()] == ["small.toml"]
    assert not list(shell.folder.iterdir())


def test_exit_code_of_bad_input(commands, small, tmp_path):
    done = commands.run("run", small, "--set", "radio.bandwidth_hz=-1", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == (
        f"hearsay: {small} with --set: radio.bandwidth_hz = -1: must be >= 1 and <= 1e+12 Hz\n"
    )
    assert [p.name for p in tmp_path.iterdir()] == ["small.toml"]


@pytest.mark.parametrize("fault", UNUSABLE_LINKS)
def test_plan_refuses_unusable_links(shell, small, fault):
    arguments, what = UNUSABLE_LINKS[fault]
    code, stdout, stderr = shell("plan", small, *arguments)
    assert (code, stdout) == (2, "")
    assert len(stderr.splitlines()) == 1
    assert what in stderr


@pytest.mark.processes
def test_more_devices_than_samples(commands, small, tmp_path):
    for command in ("run", "plan"):
        done = commands.run(command, small, "--set", "data.min_samples_per_device=100", cwd=tmp_path)
        assert done.returncode == 2, done.stderr
        [fault] = [line for line in done.stderr.splitlines() if line.startswith("hearsay: ")]
        assert "at most 3 devices fit" in fault
        assert "Traceback" not in done.stderr
        assert [p.name for p in tmp_path.iterdir()] == ["small.toml"] or not list(
            (tmp_path / "runs").iterdir()
        )


def test_missing_file(commands, tmp_path):
    for command in ("run", "plan"):
        done = commands.run(command, tmp_path / "nothing.toml")
        assert done.returncode == 2
        assert done.stderr.splitlines() == [
            f"hearsay: {tmp_path}/nothing.toml: cannot be read (No such file or directory)"
        ]


def test_non_empty_folder_is_refused(commands, small, tmp_path):
    taken = tmp_path / "taken"
    taken.mkdir()
    (taken / "precious").write_text("1")
    done = commands.run("run", small, "--out", taken)
    assert done.returncode == 2
    assert len(done.stderr.splitlines()) == 1
    assert "not empty" in done.stderr
    assert [p.name for p in taken.iterdir()] == ["precious"]


@pytest.mark.processes
def test_plan(commands, shell, small):
    done = commands.run("plan", small, "--json")
    assert done.returncode == 0, done.stderr
    plan = json.loads(done.stdout)
    assert plan["num_parameters"] == (16 * 16 + 16) + 2 * 16 + (16 * 10 + 10)
    # packets of 64 bytes: 15 values and a CRC
    assert plan["packets_per_frame"] == -(-plan["num_parameters"] // 15)
    assert plan["bytes_per_frame"] == 4 * plan["num_parameters"] + 4 * plan["packets_per_frame"]
    assert sum(map(sum, plan["samples_per_class"])) == plan["num_train"] == 320
    assert plan["spectral_gap"] == pytest.approx(2 / 3)  # ring of 4, Metropolis: 1 - (1/3 + 2/3 cos 90)
    assert len(plan["links"]) == 4
    assert all(0 <= loss <= 1 for link in plan["links"] for loss in link["packet_loss"])
    assert plan["num_slots"] == 4
    assert plan["superframe_s"] == pytest.approx(SUPERFRAME_AIR_S, rel=1e-12)
    assert plan["warnings"] == []
    code, stdout, _ = shell("plan", small, "--set", "aggregation.round_deadline_air_s=0.008")
    assert code == 0
    said = " ".join(stdout.split())
    assert "spectral gap" in said
    assert "slots per superframe" in said
    assert "aggregation.round_deadline_air_s = 0.008: every frame is late, since its airtime is 0.0" in said
    isolated = json.loads(shell("plan", small, "--set", "aggregation.kind=none", "--json")[1])
    assert isolated["links"] == []
    assert isolated["spectral_gap"] == isolated["degree_max"] == isolated["superframe_s"] == 0


PACKETS_AIR_S = FRAME_AIR_S - HEADER_AIR_S
BITMAP_AIR_S = NUM_PACKETS / 1e6
# Analog: two values per symbol; energies and the scale take 32 bits and a header each.
SYMBOLS_AIR_S = NUM_PARAMETERS / 2 / 1e6
NORMS_AIR_S = HEADER_AIR_S + 32 / 1e6

# By hand: slots, and seconds of a frame, a superframe and all attempts; a ring has two neighbours each.
PLANS = {
    "small": ((), 4, FRAME_AIR_S, SUPERFRAME_AIR_S, SUPERFRAME_AIR_S),
    "asymmetric links": (("radio.symmetric=false",), 4, FRAME_AIR_S, 4 * FRAME_AIR_S, 4 * FRAME_AIR_S),
    "four attempts, with a bitmap each": (
        ("radio.arq=selective_repeat",),
        4,
        FRAME_AIR_S + BITMAP_AIR_S,
        SUPERFRAME_AIR_S + 4 * BITMAP_AIR_S,
        4 * (SUPERFRAME_AIR_S + 4 * BITMAP_AIR_S),
    ),
    "two turns in a slot": (
        ("radio.cast=unicast",),
        4,
        FRAME_AIR_S,
        SUPERFRAME_AIR_S + 4 * FRAME_AIR_S,
        SUPERFRAME_AIR_S + 4 * FRAME_AIR_S,
    ),
    "at the slowest rate": (
        ("radio.rate=adaptive",),
        4,
        FRAME_AIR_S + PACKETS_AIR_S,
        SUPERFRAME_AIR_S + 4 * PACKETS_AIR_S,
        SUPERFRAME_AIR_S + 4 * PACKETS_AIR_S,
    ),
    "half the rate": (
        ("radio.code_rate=0.5",),
        4,
        FRAME_AIR_S + PACKETS_AIR_S,
        SUPERFRAME_AIR_S + 4 * PACKETS_AIR_S,
        SUPERFRAME_AIR_S + 4 * PACKETS_AIR_S,
    ),
    "parallel": (("radio.access=parallel",), 0, FRAME_AIR_S, 0, FRAME_AIR_S + ACK_AIR_S),
    "shared band": (
        ("radio.access=parallel", "radio.shared_bandwidth=true"),
        0,
        4 * FRAME_AIR_S,
        0,
        SUPERFRAME_AIR_S,
    ),
    "shared band, unicast": (
        ("radio.access=parallel", "radio.shared_bandwidth=true", "radio.cast=unicast"),
        0,
        4 * 2 * FRAME_AIR_S,
        0,
        SUPERFRAME_AIR_S + 4 * FRAME_AIR_S,
    ),
    "three colours": (
        ("devices=9", "radio.interference=none"),
        3,
        FRAME_AIR_S,
        3 * (FRAME_AIR_S + 2 * ACK_AIR_S),
        3 * (FRAME_AIR_S + 2 * ACK_AIR_S),
    ),
    "analog, all at once": (
        ("radio.kind=analog",),
        4,
        SYMBOLS_AIR_S + 3 * NORMS_AIR_S,
        4 * (SYMBOLS_AIR_S + 3 * NORMS_AIR_S),
        4 * (SYMBOLS_AIR_S + 3 * NORMS_AIR_S),
    ),
    "analog, one by one": (
        ("radio.kind=analog", "radio.analog.superposition=orthogonal"),
        4,
        SYMBOLS_AIR_S + 2 * NORMS_AIR_S,
        4 * 2 * (SYMBOLS_AIR_S + 2 * NORMS_AIR_S),
        4 * 2 * (SYMBOLS_AIR_S + 2 * NORMS_AIR_S),
    ),
    "ideal": (("radio.kind=ideal",), 0, 0, 0, 0),
    "no aggregation": (("aggregation.kind=none",), 0, 0, 0, 0),
}


@pytest.mark.parametrize("name", PLANS)
def test_airtimes_of_plan(planned, name):
    settings, num_slots, frame_s, superframe_s, attempts_s = PLANS[name]
    plan = planned(*settings)
    assert plan.num_slots == num_slots
    assert plan.airtime_per_frame_s == pytest.approx(frame_s, rel=1e-12)
    assert plan.superframe_s == pytest.approx(superframe_s, rel=1e-12)
    assert plan.round_air_s == pytest.approx(COMPUTE_AIR_S + attempts_s, rel=1e-12)


def test_plan_warns_of_short_deadline(planned):
    [warning] = planned("aggregation.round_deadline_air_s=0.0085").warnings
    assert warning == (
        "aggregation.round_deadline_air_s = 0.0085: every frame is late, since its airtime is 0.008576 s; "
        "set a longer deadline"
    )
    assert planned("aggregation.round_deadline_air_s=0.0086").warnings == ()
    # The airtime of a frame depends on the kind of radio and the modulation.
    assert planned("aggregation.round_deadline_air_s=0.0085", "radio.kind=analog").warnings == ()
    assert planned("aggregation.round_deadline_air_s=1e-9", "radio.kind=ideal").warnings == ()
    assert len(planned("aggregation.round_deadline_air_s=0.0086", "radio.modulation=bpsk").warnings) == 1


def test_schema_describes_every_key(shell):
    schema = json.loads(shell("schema")[1], parse_constant=pytest.fail)  # JSON has no Infinity
    assert {"name", "seed", "devices", "rounds", "radio"} <= schema["properties"].keys()
    assert schema["$defs"]["Radio"]["properties"]["tx_power_dbm"]["description"]
    assert schema["$defs"]["Analog"]["properties"]["payload"]["description"]
    assert {"mobility", "device"} <= schema["properties"].keys()


def test_help_imports_no_heavy_packages():
    heavy = {"torch", "numpy", "scipy", "networkx", "pandas", "pydantic", "zmq", "matplotlib", "sklearn"}
    assert not heavy & loaded_by("hearsay.cli.app")[0]
    assert hearsay("--help").returncode == 0


def test_readers_of_results_import_no_server_and_no_graphs():
    modules = ", ".join(f"hearsay.sweeps.analysis.{name}" for name in ("means", "export", "curves_figure"))
    assert not {"torch", "networkx", "zmq"} & loaded_by(modules)[0]


def test_imports_of_forked_device_bench_and_run():
    device, bench, run = loaded_by(
        "coordinator.__main__, coordinator.launch.local",
        "hearsay.bench.command",
        "coordinator.run, hearsay.planning.plan, hearsay.terminal.live_view",
    )
    assert not {"typer", "rich", "networkx"} & device
    assert not {"torch", "matplotlib"} & bench, "they would count as the coordinator's memory"
    assert "torch" not in run


@pytest.mark.parametrize("package", ["node", "coordinator", "protocol", "hearsay"])
def test_packages_are_from_this_tree(package):
    root = __file__.rpartition("/tests/")[0]
    assert import_module(package).__file__ == f"{root}/{package}/__init__.py"
