"""The files of examples/papers/: each runs alone, uses only the public API, and draws a figure."""

import re
import shutil

import numpy as np
import pytest

import hearsay
from hearsay import testing
from protocol.components.loader import load
from tests.support import ROOT
from tests.support.rehearsal import rehearse
from tests.support.runs import RUN_WALL_S
from tests.support.server_runs import CLEAR, losses, quadratic

FOLDER = ROOT / "examples" / "papers"
EXAMPLES = sorted(FOLDER.glob("*.py"))


@pytest.mark.parametrize("file", EXAMPLES, ids=lambda file: file.stem)
def test_is_listed_and_uses_the_public_api(file):
    assert f"| [{file.name}]({file.name}) |" in (FOLDER / "README.md").read_text(encoding="utf-8")
    text = file.read_text(encoding="utf-8")
    assert not re.findall(r"^\s*(?:from|import) (?:node|protocol|coordinator)\b", text, re.MULTILINE)


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(
    "file",
    [pytest.param(file, marks=[] if file.stem == "fedcs" else pytest.mark.release) for file in EXAMPLES],
    ids=lambda file: file.stem,
)
def test_quick_form(file, commands, tmp_path):
    """CI runs only the shortest example."""
    shutil.copy(file, tmp_path)
    program = f"import runpy; runpy.run_path({str(tmp_path / file.name)!r}, run_name='__main__')"
    command = commands.start("--quick", program=program, cwd=tmp_path)
    stdout, stderr = command.communicate(RUN_WALL_S)
    assert command.returncode == 0, stderr
    assert stdout
    assert "not valid" not in stderr
    assert (tmp_path / "runs" / f"{file.stem}.png").stat().st_size


def test_settings_in_the_file_of_a_method_are_not_its_options():
    method = f"{FOLDER / 'importance_sampling.py'}:Unbiased"
    settings = {"aggregation": {"kind": "server", "server_trains": False, "method": method}}
    assert not hearsay.load_experiment(settings).aggregation.server_trains


@pytest.mark.long
def test_importance_sampling_is_unbiased():
    """Steps are so short that the gradients stay those at 0, so each round is one Monte Carlo draw."""
    file, rounds, rate = FOLDER / "importance_sampling.py", 500, 1e-6
    experiment = quadratic(
        rounds=rounds,
        data={"num_samples": 4},
        training={"local_steps": 1, "learning_rate": rate},
        aggregation={"server_trains": False, "downlink": "ideal", "method": f"{file}:Unbiased"},
        radio=CLEAR
        | {
            "snr": "geometry",
            "fading": "rayleigh",
            "modulation": "shannon",
            "rate": "adaptive",
            "spectral_efficiency": 0.001,
            "tx_power_dbm": [10, -10, 20, 5],
        },
        policy={"kind": f"{file}:by_importance", "options": {"rho": 1 - 1e-6}},
    )
    run, own = rehearse(experiment), losses(experiment)[1:]
    steps, shares = np.array([(a * b).mean(0) for a, b in own]), np.array([len(a) / 4 for a, _ in own])
    p = np.array([[one.policy_values[d]["probability"] for d in (1, 2, 3)] for one in run.reports[0]])
    exact, found = shares @ steps, run.parameters["device-0.safetensors"] / rate / rounds
    error = np.sqrt(((shares**2 / p).mean(0) @ steps**2 - exact**2) / rounds)
    assert (np.abs(found - exact) / error).max() < 3
    assert (np.abs(p.mean(0) @ steps - exact) / error).max() > 5  # the bias without the weights


def assert_mean(draws, expected):
    """Allow three standard errors, which must be at most a tenth of the mean."""
    error = np.std(draws) / np.sqrt(len(draws))
    assert abs(np.mean(draws) - expected) < 3 * error < 0.1 * expected


def relative_errors(transceiver, **options):
    """Return the relative squared error of one client's update in each fading block, times the mean SNR."""
    num_blocks = 1000

    def update(radio):
        experiment = quadratic(
            devices=2,
            rounds=1,
            data={"num_samples": 1, "num_features": 16 * num_blocks},
            aggregation={"server_trains": False},
            codec={"packet_bytes": 64},
            radio=radio,
        )
        return rehearse(experiment).parameters["device-0.safetensors"].reshape(num_blocks, -1)

    radio = {"kind": "analog", "snr": "given", "snr_db": 10.0, "fading": "rayleigh", "coherence_packets": 1}
    exact = update({"kind": "ideal"})
    noisy = update(radio | {"transceiver": f"{FOLDER / transceiver}", "options": options})
    return 10 * np.square(noisy - exact).sum(axis=1) / np.square(exact).sum(axis=1)


def test_beamforming_has_the_error_of_maximum_ratio_combining():
    """The combined gain of M antennas is Gamma(M), whose inverse has the mean 1 / (M - 1)."""
    assert_mean(relative_errors("beamforming.py:beamforming", antennas=5), 1 / 4)


def test_beam_of_several_senders_is_near_that_of_a_random_search():
    rng = np.random.default_rng(0)
    beams = rng.normal(size=(2, 20_000, 2)) @ [1, 1j]
    beams /= np.linalg.norm(beams, axis=0)
    max_min_beam = load("radio.transceiver", f"{FOLDER / 'beamforming.py'}:max_min_beam")
    ratios = [
        np.abs(channels @ max_min_beam(channels)).min() / np.abs(channels @ beams).min(axis=0).max()
        for channels in rng.normal(size=(20, 4, 2, 2)) @ [1, 1j]
    ]
    assert np.mean(ratios) > 0.95


def test_the_paths_of_a_surface_add_their_amplitudes():
    amplitudes = np.random.default_rng(0).rayleigh(0.5**0.5, (3, 100_000, 8))
    summed = amplitudes[0, :, 0] + 0.1 * (amplitudes[1] * amplitudes[2]).sum(axis=1)
    assert_mean(relative_errors("reflecting_surface.py:surface", elements=8), np.mean(summed**-2))


def test_a_drone_loses_the_frames_without_a_line_of_sight(tmp_path):
    """Six clients see the drone at 15 degrees. A frame arrives at 23 dB, or fails at 4 dB."""
    angles = np.arange(6) * np.pi / 3
    rows = [f"{k + 1},{1000 * np.cos(angle)},{1000 * np.sin(angle)}" for k, angle in enumerate(angles)]
    (tmp_path / "places.csv").write_text("\n".join(["device,x,y", "0,0,0", *rows]))
    radio = {
        "path_loss": f"{FOLDER / 'drone.py'}:air_to_ground",
        "options": {"height_m": 1000 * np.tan(np.radians(15))},
        "fading": "none",
        "tx_power_dbm": 17.0,
    }
    experiment = quadratic(
        devices=7,
        rounds=60,
        data={"num_features": 128},
        aggregation={"server_trains": False, "downlink": "ideal"},
        mobility={"kind": "trace"},
        trace={"positions": f"{tmp_path / 'places.csv'}"},
        radio={"kind": "digital"} | radio,
    )
    lost = [bool(link.packets_lost) for one in rehearse(experiment).reports[0] for link in one.links.values()]
    assert_mean(lost, 1 - 1 / (1 + 9.61 * np.exp(-0.16 * (15 - 9.61))))


def test_channels_keep_their_contracts():
    testing.check_transceiver(f"{FOLDER / 'beamforming.py'}:beamforming")
    testing.check_transceiver(f"{FOLDER / 'reflecting_surface.py'}:surface", {"elements": 4})
    testing.check_path_loss(f"{FOLDER / 'drone.py'}:air_to_ground")
