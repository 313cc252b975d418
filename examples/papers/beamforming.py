"""Over-the-air FedAvg with receive beamforming at a base station with several antennas.

Chen, Qin and Wei, "A uniform-forcing transceiver design for over-the-air function computation", IEEE Wireless
Commun. Lett., 2018, let each sender invert its channel behind the receiver's beam, so the weakest one sets
the noise. Unlike in the paper, the beam comes from reweighted eigenvectors, not a semidefinite relaxation.
With one sender and M antennas in Rayleigh fading, the mean relative squared error is 1 / ((M - 1) SNR).
"""

import sys

import numpy as np

import hearsay


def max_min_beam(channels: np.ndarray) -> np.ndarray:
    """Return a unit vector for which the smallest entry of abs(channels @ beam) is large."""
    priorities = 1 / np.linalg.norm(channels, axis=1) ** 2
    beams = []
    for _ in range(50):
        beams.append(np.linalg.eigh((channels.conj().T * priorities) @ channels)[1][:, -1])
        priorities[np.abs(channels @ beams[-1]).argmin()] *= 1.2
    return max(beams, key=lambda beam: np.abs(channels @ beam).min())


def beamforming(block: hearsay.AnalogBlock, antennas: int = 4) -> np.ndarray:
    """Simulate every symbol at every antenna. The first antenna has Hearsay's fades."""

    def gaussian(*shape: int) -> np.ndarray:
        return (block.rng.normal(size=shape) + 1j * block.rng.normal(size=shape)) / np.sqrt(2)

    fades = np.column_stack([block.fades, gaussian(len(block.senders), antennas - 1)])
    channels = np.sqrt(block.mean_snr)[:, None] * fades
    estimated = channels / (1 + block.gain_errors[:, None])
    wanted = block.weights[:, None] * block.symbols
    amplitudes = np.sqrt(np.mean(np.abs(wanted) ** 2, axis=1))
    beam = max_min_beam(estimated / amplitudes[:, None])
    scale = np.min(np.abs(estimated @ beam) / amplitudes)
    sent = scale * wanted / (estimated @ beam)[:, None]
    received = sent.T @ channels + gaussian(sent.shape[1], antennas)
    block.add(received @ beam / scale)
    return np.mean(np.abs(sent) ** 2, axis=1)


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    settings = {
        "devices": 7,
        "rounds": 3 if quick else 30,
        "transport.kind": "memory",
        "data": {"partition": "dirichlet", "dirichlet_alpha": 0.3},
        "aggregation": {"kind": "server", "server_trains": False},
        "radio": {"kind": "analog", "snr_db": -30},
    }
    variants = {f"{m} antennas": {"radio.transceiver": beamforming, "radio.antennas": m} for m in (4, 16)}
    variants["truncated inversion"] = {"radio.analog.gain_threshold": 0.6}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/beamforming")
    print(results)
    results.plot("runs/beamforming.png")
