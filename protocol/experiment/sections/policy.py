"""Section `policy` of an experiment: the decisions of each round."""

from typing import Annotated, Literal

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.custom_component import Options, OrCustom
from protocol.experiment.base.section import Section


class PolicySection(Section):
    """Who trains and sends in each round, with what power, band and bits; see `hearsay docs budgets`."""

    kind: OrCustom[Literal["none", "random", "round_robin", "best_channel", "proportional_fair"]] = "none"
    """The policy, which turns a `hearsay.RoundState` into a `hearsay.Decision`. `none` keeps the configured
    values. The others choose `aggregation.participation` of the devices: at `random`, in turn
    (`round_robin`), by the highest SNR (`best_channel`), or by the highest ratio of SNR to mean SNR
    (`proportional_fair`)."""
    power: Literal["max", "channel_inversion"] = "max"
    """Power control. `max`: `radio.tx_power_dbm`, or what a custom policy sets. `channel_inversion`: at most
    that, and only enough to reach `inversion_snr_db` in this round's fade."""
    inversion_snr_db: Annotated[
        float,
        Field(ge=-50, le=100),
        When("power = channel_inversion", "radio.kind != ideal", "radio.snr != trace"),
    ] = 20.0
    """The target SNR (Es/N0) at the receiver, in dB."""
    min_band_share: Annotated[float, Field(ge=1e-6, le=1), When("kind = custom", "radio.kind = digital")] = (
        1.0
    )
    """The share of `radio.bandwidth_hz` that a sender has unless the policy gives it more. Plans and budgets
    assume it. With `radio.shared_bandwidth` it is at most the equal share."""
    options: Options = ()
    """Options of a custom policy; a file has them beside its name."""

    @property
    def is_active(self) -> bool:
        """Whether a policy decides in each round."""
        return self.kind != "none" or self.power != "max"
