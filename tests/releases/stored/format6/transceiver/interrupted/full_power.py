import numpy as np


def receive(block):
    power = np.mean(np.abs(block.symbols) ** 2, axis=1)
    amplitudes = np.sqrt(block.mean_snr / power) * np.abs(block.fades)
    noise = block.rng.normal(scale=0.5**0.5, size=(block.symbols.shape[1], 2)) @ [1, 1j]
    received = amplitudes @ block.symbols + noise
    block.add(received * block.weights.sum() / amplitudes.sum())
    return np.ones(len(block.senders))
