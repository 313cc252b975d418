"""Receptions of a device's links, drawn several rounds ahead.

The channel does not depend on what is sent. With small frames, a draw takes far longer in the middle of a
round than right after another one, when code and data are in the processor's caches.
"""

from collections.abc import Mapping
from typing import NamedTuple

from protocol.experiment.sections.radio import Modulation
from protocol.link.access.medium_access import Access
from protocol.link.bit_errors import Reception
from protocol.link.channel import LinkChannel, TransmissionKey, apply_channel, replay_channel
from protocol.link.quality import MAX_SINR_DB, PLANNED, Quality
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.codecs.codec import Layout

MAX_ROUNDS = 8
MAX_PACKETS = 8192
"""Most rounds and packets of a link that are drawn at once; more would make single rounds slow."""


class _Drawn(NamedTuple):
    access: Access
    layout: Layout
    receptions: dict[TransmissionKey, Reception]


class Receptions:
    """Which packets of its neighbours reach one receiver intact."""

    def __init__(
        self,
        links: Mapping[int, LinkChannel],
        tables: Mapping[Modulation, PacketErrorTable],
        *,
        seed: int,
        receiver: int,
        num_rounds: int,
    ) -> None:
        self._links = links
        self._tables = tables
        self._seed = seed
        self._receiver = receiver
        self._num_rounds = num_rounds
        self._ahead: dict[tuple[int, int], _Drawn] = {}
        """By sender and part."""

    def of(self, key: TransmissionKey, layout: Layout, access: Access, gain_db: float = 0.0) -> Reception:
        """Return the reception of a transmission with these packets and this slot timing.

        gain_db: change of its SNR by the power and the band that its sender has chosen.
        """
        if gain_db:
            return self.draw(key, layout, access, gain_db)
        # The packets of a retransmission and an adaptive rate are not known in advance.
        if key.attempt or len(access.modulations) > 1 or not self._links[key.sender].is_steady:
            return self.draw(key, layout, access)
        drawn = self._ahead.get((key.sender, key.part))
        if not (drawn and drawn.access is access and drawn.layout is layout and key in drawn.receptions):
            num_rounds = max(
                1, min(MAX_ROUNDS, MAX_PACKETS // layout.num_packets, self._num_rounds - key.round)
            )
            keys = [key._replace(round=key.round + later) for later in range(num_rounds)]
            drawn = _Drawn(access, layout, {one: self.draw(one, layout, access) for one in keys})
            self._ahead[key.sender, key.part] = drawn
        return drawn.receptions.pop(key)

    def draw(
        self,
        key: TransmissionKey,
        layout: Layout,
        access: Access,
        gain_db: float = 0.0,
        quality: Quality = PLANNED,
    ) -> Reception:
        """Return the same without drawing ahead, for a transmission that later rounds will not repeat."""
        if (delivery := self._links[key.sender].delivery) is not None:
            ratio = delivery.ratio(key.round)
            return replay_channel(layout, access.radio, ratio, key, seed=self._seed, receiver=self._receiver)
        snr = self._links[key.sender].compact_snr(key, layout, access)
        table = self._tables.get(key.modulation)
        if gain_db:
            snr = snr * 10 ** (gain_db / 10)
        radio = access.radio
        if quality is not PLANNED:
            snr = quality.sinr(snr)
            radio = quality.error_model(radio)
            table = table if radio.has_snr else None
        found = apply_channel(layout, radio, snr, key, seed=self._seed, receiver=self._receiver, table=table)
        if not access.radio.has_snr or quality.sinr_db >= MAX_SINR_DB:
            return found
        return Reception(found.intact, found.bit_errors, found.bad, float(snr.sum()) / snr.size)
