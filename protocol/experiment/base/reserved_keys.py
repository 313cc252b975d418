"""Keys that are never the option of a custom component just because that part has a parameter of their name.

These are the keys that sections had when components were introduced, so this list never grows. A later key
gives way to such a parameter: otherwise each new key could take an option away from a user's function.
"""

_RESERVED = {
    "data": "context dirichlet_alpha file group ignore kind label max_samples max_test_samples "
    "min_samples_per_device num_classes num_features num_samples options partition "
    "shards_per_device shown standardise terms test test_fraction",
    "model": "balance_step channels depth heads hidden kind multi_token norm options patch_size "
    "size start_from width",
    "task": "kind options prompts reward teacher",
    "training": "adamw_betas allow_divergence averaging batch_size calibration_rounds clip_norm "
    "device_weights evaluate_every learning_rate local_steps momentum optimiser options "
    "schedule warmup_steps weight_decay",
    "graph": "area_m degree file kind options probability radius_m rows weights",
    "mobility": "kind options",
    "radio": "access analog arq bad_packets bandwidth_hz burst_ber burst_packets burst_share "
    "carrier_hz cast code_rate coding_gain_db coherence_packets coherence_rounds "
    "doppler_hz fading interference interference_margin_db kind max_abs_value "
    "max_attempts modulation nakagami_m noise_density_dbm_hz noise_figure_db options "
    "packet_errors path_loss path_loss_exponent rate reference_loss_db rician_k "
    "rx_antenna_gain_dbi shadowing_std_db shared_bandwidth snr snr_db snr_file symmetric "
    "target_packet_loss tx_antenna_gain_dbi tx_power_dbm",
    "log": "keep_every options roll_bytes sinks",
    "aggregation": "chunks correction epoch_rounds gossip_steps kind options round_deadline_air_s rule "
    "staleness_rounds step step_decay_rounds step_exponent",
    "codec": "in_turns kind options packet_bytes parameters turns",
    "policy": "kind min_band_share options power",
    "budget": "capacity_joules harvest_joules joules options run_joules run_seconds seconds",
}
OPTIMISER_SETTINGS = (
    *_RESERVED["training"].split(),
    "evaluate",
    "local_epochs",
    "loop",
    "precision",
    "proximal",
    "reset_momentum",
    "sam_radius",
    "step_rule",
)
"""The settings that a custom optimiser receives. A new one would replace the default of a user's option."""


def is_reserved(section: str, name: str) -> bool:
    """Say whether a key keeps its meaning beside a custom component with a parameter of this name."""
    return name in _RESERVED.get(section, "").split()
