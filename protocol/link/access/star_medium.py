"""Random access with a server: the chosen clients contend for the uplink.

An uplink has one receiver, so its packets are acknowledged and repeated whatever `radio.cast` says. The
server sends once the uplinks have ended, and so has the channel to itself.
"""

from functools import lru_cache

from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import SERVER, client_ranks
from protocol.link.access.contention import Attempt, Medium, Passage
from protocol.link.access.medium_access import Access
from protocol.link.access.power_medium import PowerMedium, medium_of
from protocol.link.received_power import ReceivedPower


class StarMedium:
    """The channel of a server and its clients, in all rounds."""

    def __init__(self, experiment: Experiment, access: Access, power: ReceivedPower | None) -> None:
        """power: None if all clients sense each other."""
        radio, self._access, self._power = experiment.radio, access, power
        alone = radio.contention.model_copy(update={"send_probability": 1.0})
        self._up, self._down = (
            experiment.model_copy(update={"radio": radio.model_copy(update=change)})
            for change in ({"cast": "unicast"}, {"contention": alone})
        )
        self._uplinks, self._downlinks = lru_cache(1)(self._plan_uplinks), lru_cache(1)(self._plan_downlinks)

    def passage(self, attempt: Attempt, sender: int, receiver: int) -> Passage:
        """Return what becomes of the packets of a frame on one link."""
        if sender == SERVER:
            return self._downlinks(attempt.round).passage(attempt, sender, receiver)
        passage = self._uplinks(attempt.round).passage(attempt, sender, receiver)
        if attempt.number or not attempt.part or self._access.has_ideal_downlink:
            return passage
        # Meanwhile, the downlink of the previous vector takes the channel.
        busy_s = self._downlinks(attempt.round).longest_s(attempt._replace(part=attempt.part - 1))
        return passage._replace(took_s=passage.took_s + busy_s, waited_s=passage.waited_s + busy_s)

    def _plan_uplinks(self, round_: int) -> Medium | PowerMedium:
        links = [(device, SERVER) for device in client_ranks(self._up, round_)]
        return medium_of(self._up, self._access, links, self._power, all_hear=True)

    def _plan_downlinks(self, round_: int) -> Medium | PowerMedium:
        links = [(SERVER, device) for device in client_ranks(self._down, round_ + 1)]
        return medium_of(self._down, self._access, links, self._power)
