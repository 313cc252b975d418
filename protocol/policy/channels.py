"""The channels of all links in a round, with the fades that the frames of that round will meet."""

from collections.abc import Iterable
from functools import cached_property
from math import inf

import numpy as np

from protocol.arrays import Bools, Floats
from protocol.experiment.experiment import Experiment
from protocol.link.channel import LinkChannel
from protocol.policy.frames import Frames
from protocol.topology.places import Places


class Channels:
    """A pure function of the round, so it is the same on every device and on the coordinator."""

    def __init__(
        self,
        experiment: Experiment,
        frames: Frames,
        mean_snrs_db: Iterable[tuple[int, int, float, float]],
        places: Places,
    ) -> None:
        """mean_snrs_db: for each possible link, its ends a and b, and the mean SNR of the signal of each."""
        self._experiment, self.frames, self.places = experiment, frames, places
        self._mean_snrs_db = {(a, b): (of_a, of_b) for a, b, of_a, of_b in mean_snrs_db}
        self._links: dict[tuple[int, int], LinkChannel] = {}

    @cached_property
    def possible(self) -> Bools:
        """Which links any round may have, shape (num_devices, num_devices)."""
        found = np.zeros((self._experiment.devices,) * 2, dtype=np.bool_)
        a, b = np.array(list(self._mean_snrs_db), dtype=np.intp).reshape(-1, 2).T
        found[a, b] = found[b, a] = True
        return found

    def mean_snr_db(self, round_: int, links: Bools) -> Floats:
        """Return the mean Es/N0 [dB] by sender and receiver, at full power; NaN without a link."""
        if self._experiment.radio.kind == "ideal" or self._experiment.radio.snr == "none":
            return np.where(links, inf, np.nan)
        found = np.full(links.shape, np.nan)
        for a, b in np.argwhere(links).tolist():
            found[a, b] = self._link(a, b).mean_snr_db(round_, a)
        return found

    def fading_gain(self, round_: int, links: Bools) -> Floats:
        """Return the power gain of each link, averaged over the fades of a round; NaN without a link."""
        found = np.ones(links.shape)
        if self._experiment.radio.kind != "ideal":
            for a, b in np.argwhere(np.triu(links | links.T)).tolist():
                link = self._link(a, b)
                fade_db = link.round_snr_db(round_, a) - link.mean_snr_db(round_, a)
                found[a, b] = found[b, a] = 10 ** (fade_db / 10)
        return np.where(links, found, np.nan)

    def _link(self, a: int, b: int) -> LinkChannel:
        pair = (a, b) if (a, b) in self._mean_snrs_db else (b, a)
        if pair not in self._links:
            self._links[pair] = LinkChannel(
                self._experiment,
                self.frames.access,
                pair=pair,
                mean_snrs_db=self._mean_snrs_db[pair],
                places_m=((0.0, 0.0), (0.0, 0.0)),  # not read, since there are places
                places=self.places,
            )
        return self._links[pair]
