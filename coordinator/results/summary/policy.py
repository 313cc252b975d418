"""What the policy of a run has decided, in the summary."""

from collections.abc import Sequence

from coordinator.results.log.choice_totals import MEAN_OVER, ChoiceTotals
from coordinator.results.log.totals import DeviceTotals
from coordinator.results.models import Strict
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER


class PolicySummary(Strict):
    """Means of the decisions over all devices and rounds."""

    trains_mean: float
    """Share of the devices that train in a round."""
    sends_mean: float
    """Share of the devices that send in a round."""
    tx_power_dbm_mean: float | None
    """Mean over the devices that send, apart from a server, like the next two; None if none did."""
    band_share_mean: float | None
    bits_mean: float | None
    local_steps_mean: float | None
    """Mean over the devices that train; None if none did."""
    rounds_sent_per_device: tuple[int, ...]


def policy_summary(devices: Sequence[DeviceTotals], experiment: Experiment) -> PolicySummary | None:
    """Return the means of a run's decisions; None without a policy."""
    totals = ChoiceTotals.sum(
        device.choices for device in devices[experiment.aggregation.num_base_stations :]
    )
    if not totals.num_rounds:
        return None
    sent = [device.choices.sends if device.choices else 0 for device in devices]
    means = totals.means()
    # A server's own update needs no radio, and its downlink has the configured values.
    if experiment.aggregation.num_servers:
        uplinks = ChoiceTotals.sum(one.choices for number, one in enumerate(devices) if number != SERVER)
        means |= {name: mean for name, mean in uplinks.means().items() if MEAN_OVER[name] == "sends"}
    fields = {f"{name}_mean": mean for name, mean in means.items()}
    return PolicySummary.model_validate(fields | {"rounds_sent_per_device": sent})
