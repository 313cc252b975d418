"""Power control for uplinks that interfere at a base station, after Li et al. (arXiv:2304.09329).

All clients send at once, and the receiver suppresses the others by a constant factor. An update is lost with
the probability 1 - exp(-waterfall / SINR). The paper learns its powers; this policy inverts the channels.
"""

import sys

import numpy as np

import hearsay


def interfering(state: hearsay.ChannelState, leakage=0.1, waterfall=0.2) -> hearsay.LinkQuality:
    """Return the SINR of each uplink, which sets its rate, and the probability that its update is lost."""
    received_w = state.tx_power_w * state.gains[:, state.server]
    sinr = received_w / (state.noise_w + leakage * (received_w.sum() - received_w))
    return hearsay.LinkQuality(sinr_db=10 * np.log10(sinr), packet_loss=1 - np.exp(-waterfall / sinr))


def equalise(state: hearsay.RoundState, target_db=10.0) -> hearsay.Decision:
    """Lower the power of strong clients until they arrive at the target SNR, so that they drown no others."""
    return hearsay.Decision(tx_power_dbm=state.max_tx_power_dbm + np.minimum(target_db - state.snr_db, 0))


SETTINGS = {
    "devices": 9,
    "graph.area_m": 150,
    "data.partition": "shards",
    "model": {"kind": "mlp", "hidden": [32]},
    "device.cycles_per_sample": 0,  # only the radio costs energy
    "aggregation": {"kind": "server", "server_trains": False, "downlink": "ideal"},
    "radio": {"profile": "paper", "channel": interfering, "loss_unit": "message"},
}

if __name__ == "__main__":
    quick = "--quick" in sys.argv
    variants = {"full power": {"policy.kind": "random"}, "power control": {"policy.kind": equalise}}
    seeds = [101] if quick else [101, 102, 103]
    settings = SETTINGS | {"rounds": 2 if quick else 60}
    results = hearsay.compare(settings, variants, seeds=seeds, out="runs/power_control")
    print(results, "\n\nshare of the updates that are lost, by seed")
    for name, runs in results.runs.items():
        print(f"{name}:", *(f"{run.summary.packets_lost / run.summary.packets_sent:.2f}" for run in runs))
    results.plot("runs/power_control.png")
