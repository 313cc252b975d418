"""The names of quantities and settings on the axes of a figure and in the head of a table."""

from coordinator.results.history.frames import ROUND_COLUMNS
from coordinator.results.history.history import MEAN_MODEL
from hearsay.sweeps.analysis.curves import CONSENSUS, SINR, TAILS, Curves
from hearsay.sweeps.holdout import HOLDOUT
from protocol.radio.analog_values import ACTIVE_NMSE, MSE, NMSE

X_LABELS = {
    "round": "Round",
    "air_s": "Simulated time (s)",
    "joules": "Energy of all devices (J)",
    "bytes": "Bytes passed to sockets by all devices",
    "tx_bytes": "Bytes transmitted by all devices",
    "wall_s": "Wall-clock time (s)",
}
LABELS = {
    "air_s": X_LABELS["air_s"],
    "joules": X_LABELS["joules"],
    "joules_compute": "Computing energy of all devices (J)",
    "joules_tx": "Transmit energy of all devices (J)",
    "joules_rx": "Receive energy of all devices (J)",
    "joules_idle": "Idle energy of all devices (J)",
    "joules_extra": "Extra energy of all devices (J)",
    "score_worst": "Score of the worst client",
    "score_p10": "Score at the worst tenth of the clients",
    "battery_joules": "Battery charge (J)",
    "harvested_joules": "Harvested energy (J)",
    "loss": "Local training loss",
    "validation_loss": "Validation loss",
    "bytes_sent": "Bytes passed to sockets per device and round",
    "tx_bytes": "Bytes transmitted per device and round",
    SINR: "SINR (dB)",
    CONSENSUS: "Consensus distance",
    MSE: "Aggregation error (MSE)",
    NMSE: "Aggregation error (NMSE)",
    ACTIVE_NMSE: "NMSE without silent senders",
    "trains": "Share of devices that train",
    "sends": "Share of devices that send",
    "tx_power_dbm": "Transmit power (dBm)",
    "band_share": "Share of the band",
    "bits": "Bits",
    "extra_s": "Extra time per device and round (s)",
    "extra_j": "Extra energy per device and round (J)",
}


def y_heading(found: Curves) -> str:
    """Return the y-axis label of the curves, with "Held-out" for "Test" if all runs used a held-out split."""
    scored = [seed.run for _, seeds in found.rows for seed in seeds if seed.trace]
    is_held_out = all(run.settings.get(HOLDOUT) for run in scored)
    text = column_heading(found.y, is_metric=bool(found.models))
    if is_held_out and scored and (text.startswith("Test ") or found.y in TAILS):
        return f"Held-out {text.removeprefix('Test ').replace('Score', 'score')}"
    return text


def column_heading(column: str, *, is_metric: bool = True) -> str:
    """Return a column of `rounds` as the label of an axis; a value that a component logs keeps its name."""
    if column.startswith(MEAN_MODEL):
        return f"{column_heading(column.removeprefix(MEAN_MODEL))}, averaged model"
    words = column.removeprefix("test_").replace("_", " ")
    other = f"Test {words}" if is_metric else column
    return LABELS.get(column) or (words.capitalize() if column in ROUND_COLUMNS else other)


def heading(title: str) -> str:
    """Return the title of a setting as a legend, an axis or a table shows it."""
    words = " ".join(
        word.upper() if word in ("snr", "ber", "cpu", "arq") else word for word in title.split(" ")
    )
    return words[:1].upper() + words[1:]
