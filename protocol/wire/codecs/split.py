"""Frames that carry running statistics in float32 packets of their own, after the packets of the parameters.

Running statistics have the scale of the data: a mean of 50,000 may stand beside a variance of 1e-8. No lossy
format keeps both, and they would set the scale of any weights in their packet or block.

    packets  those of the parameters, then those of the statistics
    payload  that of the statistics, then that of the parameters; in this order both are aligned
"""

from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bytes
from protocol.wire.codecs.codec import Layout, Section, Selection


@dataclass(frozen=True)
class SplitLayout(Layout):
    """Two layouts in one frame; in a chunk or a retransmission, either may be empty.

    Packets differ in size. Number format, body and trailers are therefore those of each of its `sections`.
    """

    parameters: Layout = field(kw_only=True)
    statistics: Layout = field(kw_only=True)

    @classmethod
    def of(cls, parameters: Layout, statistics: Layout) -> "SplitLayout":
        """Return the layout of a frame with both."""
        return cls(
            parameters.kind,
            parameters.num_values + statistics.num_values,
            parameters.packet_bytes,
            parameters.checked,
            parameters.options,
            parameters=parameters,
            statistics=statistics,
        )

    def __post_init__(self) -> None:
        """Check nothing: both sections have been checked."""

    @property
    def coded(self) -> Layout:
        """Layout of the parameters."""
        return self.parameters

    @cached_property
    def sections(self) -> tuple[Section, ...]:
        """The parameters, then the statistics; an empty section is left out."""
        first, second = self.parameters, self.statistics
        values, packets, start = first.num_values, first.num_packets, second.payload_bytes
        both = (
            Section(first, slice(0, values), slice(0, packets), slice(start, self.payload_bytes)),
            Section(
                second, slice(values, self.num_values), slice(packets, self.num_packets), slice(0, start)
            ),
        )
        return tuple(section for section in both if section.layout.num_values)

    @cached_property
    def values_per_packet(self) -> int:
        """Raises TypeError, since it differs between the sections."""
        raise TypeError("the packets of a split frame differ in size; use the layout of a section")

    @cached_property
    def num_packets(self) -> int:
        """Number of radio packets in a frame."""
        return self.parameters.num_packets + self.statistics.num_packets

    @cached_property
    def row_bytes(self) -> int:
        """Bytes of a full packet of the section with the larger ones."""
        return max(self.parameters.row_bytes, self.statistics.row_bytes)

    @cached_property
    def body_bytes(self) -> int:
        """Bytes of all numbers."""
        return self.parameters.body_bytes + self.statistics.body_bytes

    @cached_property
    def payload_bytes(self) -> int:
        """Bytes of both sections."""
        return self.parameters.payload_bytes + self.statistics.payload_bytes

    @cached_property
    def packet_bits(self) -> npt.NDArray[np.int64]:
        """Bits on the air of each packet, shape (num_packets,)."""
        return np.concatenate([section.layout.packet_bits for section in self.sections])

    @cached_property
    def content_bits(self) -> int:
        """Bits of the numbers of both sections."""
        return sum(section.layout.content_bits for section in self.sections)

    def values(self, packet: int) -> slice:
        """Return the slice of the num_values numbers that a packet carries."""
        first = self.parameters
        if packet < first.num_packets:
            return first.values(packet)
        within = self.statistics.values(packet - first.num_packets)
        return slice(first.num_values + within.start, first.num_values + within.stop)

    def values_of_each(self) -> npt.NDArray[np.int64]:
        """Return the count of numbers in each packet, shape (num_packets,)."""
        return np.concatenate([section.layout.values_of_each() for section in self.sections])

    def gather(self, payload: Bytes, packets: npt.NDArray[np.int64]) -> Bytes:
        """Copy packets (ascending) as they are sent, one row each."""
        air = np.zeros((len(packets), self.row_bytes), dtype=np.uint8)
        for section in self.sections:
            rows, own = section.among(packets)
            layout = section.layout
            air[rows, : layout.row_bytes] = layout.gather(payload[section.payload], own)
        return air

    def scatter(self, air: Bytes, packets: npt.NDArray[np.int64]) -> Selection:
        """Build a payload from rows as `gather` returns them."""
        payloads = []
        for section in reversed(self.sections):
            rows, own = section.among(packets)
            payloads.append(section.layout.scatter(air[rows, : section.layout.row_bytes], own).payload)
        return Selection(packets, self.subset(packets), np.concatenate(payloads))

    def subset(self, packets: npt.NDArray[np.int64]) -> Layout:
        """Return the layout of a payload with only these packets, in ascending order."""
        end = self.parameters.num_packets
        return self.of(
            self.parameters.subset(packets[packets < end]),
            self.statistics.subset(packets[packets >= end] - end),
        )

    def _between(self, start: int, stop: int) -> Layout:
        num_parameters = max(min(stop, self.parameters.num_values) - start, 0)
        return self.of(
            replace(self.parameters, num_values=num_parameters),
            replace(self.statistics, num_values=stop - start - num_parameters),
        )
