"""Over-the-air FedAvg beside a reconfigurable intelligent surface (RIS).

In Liu, Yuan and Zhang, "Reconfigurable intelligent surface enabled federated learning" (arXiv 2011.10282),
the phases of the surface strengthen the weakest senders, which set the noise. Unlike in the paper, the base
station has one antenna, all clients send, and the phases come from coordinate ascent. With one sender, all
paths arrive in phase, so their amplitudes add up.
"""

import sys

import numpy as np

import hearsay

PHASES = np.exp(2j * np.pi * np.arange(32) / 32)


def best_channels(direct: np.ndarray, reflected: np.ndarray, needs: np.ndarray) -> np.ndarray:
    """Return the channels after each element, in turn, has taken the phase that helps weak senders most."""
    channels = direct
    phases = np.zeros(len(reflected), dtype=complex)
    for _ in range(3):
        for element, path in enumerate(reflected):
            candidates = channels + np.outer(PHASES - phases[element], path)
            best = np.linalg.norm(needs / np.abs(candidates) ** 2, ord=4, axis=1).argmin()  # a soft maximum
            channels = candidates[best]
            phases[element] = PHASES[best]
    return channels


def surface(block: hearsay.AnalogBlock, elements: int = 32, element_gain_db: float = -20) -> np.ndarray:
    """Invert the channels, in which each element adds a path with this gain relative to the direct one."""

    def rayleigh(*shape: int) -> np.ndarray:
        return (block.rng.normal(size=shape) + 1j * block.rng.normal(size=shape)) / np.sqrt(2)

    reflected = 10 ** (element_gain_db / 20) * rayleigh(elements, len(block.senders)) * rayleigh(elements, 1)
    needs = block.weights**2 * block.energies / block.mean_snr
    noise_at_full_power = needs / np.abs(best_channels(block.fades, reflected, needs)) ** 2
    block.add_signals(block.weights * (1 + block.gain_errors))
    block.add_noise(noise_at_full_power.max())
    return noise_at_full_power / noise_at_full_power.max()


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
    variants = {f"{n} elements": {"radio.transceiver": surface, "radio.elements": n} for n in (16, 64)}
    variants["truncated inversion"] = {"radio.analog.gain_threshold": 0.6}
    seeds = [101] if quick else [101, 102, 103]
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/reflecting_surface")
    print(results)
    results.plot("runs/reflecting_surface.png")
