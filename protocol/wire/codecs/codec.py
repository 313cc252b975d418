"""Conversion of a parameter vector to radio packets and back.

A payload is one contiguous buffer: first the body (the numbers of all packets, in order), then one trailer
per packet. Radio packet k is slice k of the body and trailer k. Separate trailers keep the body one aligned
array, which is written and read in single passes.

    body     num_values numbers: float32, float16, int8, fp8 or an own 8-bit format, little-endian
    trailer  per packet: [scales, not with float32 and float16] [4 bytes for a CRC-32, if checked]

A packet has one float32 scale, with fp8 one for each block of 128 numbers: a power of two, of which the
trailer has the exponent as in float32, one byte.

A method may end each packet's slice with scalars, such as the mass of push-sum. They stay float32 in every
format, so each takes the places of four 8-bit numbers or of two float16.

The bytes of the CRC-32 are never written: the channel knows the result without it (bit_errors.py).
"""
# See docs/decisions/transport.md#layout-of-a-payload

from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import pairwise
from math import isfinite
from typing import ClassVar

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bytes, Float32s
from protocol.errors import BadInput, FrameError
from protocol.experiment.base.codec_specs import VALUE_KINDS
from protocol.experiment.base.custom_component import Options
from protocol.wire.codecs import e4m3
from protocol.wire.codecs.number_format import custom_format

BODY_DTYPE: dict[str, np.dtype[np.generic]] = {
    "float32": np.dtype("<f4"),
    "float16": np.dtype("<f2"),
    "int8": np.dtype("i1"),
    "fp8": np.dtype("u1"),
}
_INT8_KINDS = ("int8", *(kind for kind in VALUE_KINDS if kind not in BODY_DTYPE))
"""Built-in codecs without a number format of their own have that of int8."""
FLOAT16_MAX = np.float32(65504.0)
INT8_MAX = 127
_MANTISSA_BITS = 23
_ALIGNMENT_BYTES = 8
_VECTOR_VALUES = 64
"""Large buckets begin at multiples of this, so that vectorised loops treat them as in a whole frame."""
MAX_PAYLOAD_BYTES = 2**32
"""The header has 32 bits for the payload's length."""


@dataclass(frozen=True)
class Layout:
    """Layout of a payload: number format, packets and offsets; both ends derive it from the experiment.

    `checked`: whether packets have room for a CRC-32. Only those of a digital radio, or of a refresh, have
    one.
    """

    kind: str
    num_values: int
    packet_bytes: int
    checked: bool
    options: Options = ()
    """Options of an own number format."""
    scalars_per_packet: int = field(default=0, kw_only=True)
    """Scalars that end each packet. In a vector they are the last of their places, and the others are 0."""
    step_margin: ClassVar[int] = 1
    """Quantisation steps count so many times smaller when out_of_range.py looks for lost values."""

    def __post_init__(self) -> None:
        if self.values_per_packet < 1:
            raise BadInput(f"codec.packet_bytes = {self.packet_bytes}: too small for one {self.kind} number")

    @staticmethod
    def least_packet_bytes(bits: int, *, checked: bool) -> int:
        """Return the size of a packet with one block, or 0 if blocks can shrink to fit any packet.

        Args:
            bits: The setting `codec.bits`.
            checked: Whether the packet has a CRC-32.
        """
        return 0

    def num_operations(self, num_neighbours: int) -> float:
        """Return the operations to code a frame and the neighbours' ones. Plain formats count as free."""
        return 0.0

    @property
    def coded(self) -> "Layout":
        """Layout of the numbers that the codec encodes: all, unless statistics are sent apart (split.py)."""
        return self

    @cached_property
    def num_exact(self) -> int:
        """Running statistics that follow the `coded` numbers, in float32 packets of their own."""
        return self.num_values - self.coded.num_values

    @cached_property
    def sections(self) -> tuple["Section", ...]:
        """The parts of a frame that each have one number format."""
        return (
            Section(
                self, slice(0, self.num_values), slice(0, self.num_packets), slice(0, self.payload_bytes)
            ),
        )

    @cached_property
    def has_scales(self) -> bool:
        """Whether packets have scales: with all formats of 8 bits."""
        return self.kind not in ("float32", "float16")

    @cached_property
    def body_dtype(self) -> np.dtype[np.generic]:
        """Type of a number on the air; one byte for own formats."""
        if self.kind in _INT8_KINDS:
            return BODY_DTYPE["int8"]
        return BODY_DTYPE.get(self.kind, np.dtype("u1"))

    @cached_property
    def trailer_dtype(self) -> np.dtype[np.void]:
        """Record that follows the slice of each packet."""
        scales = (self.scales_per_packet,)
        scale = [("scale", "u1" if self.kind == "fp8" else "<f4", scales)] if self.has_scales else []
        crc = [("crc", "<u4", ())] if self.checked else []
        return np.dtype(scale + crc)

    @cached_property
    def values_per_packet(self) -> int:
        """Numbers in a full packet; the last packet may have fewer."""
        room = self.packet_bytes - 4 * self.checked
        if self.kind == "fp8":
            return room - -(-room // (e4m3.BLOCK_VALUES + 1))
        return (room - 4 * self.has_scales) // self.body_dtype.itemsize

    @cached_property
    def block_values(self) -> int:
        """Numbers that share a scale; the last block of a packet may have fewer."""
        return e4m3.BLOCK_VALUES if self.kind == "fp8" else self.values_per_packet

    @cached_property
    def scales_per_packet(self) -> int:
        """Scales in each trailer; the last packet may not need all."""
        return -(-self.values_per_packet // self.block_values)

    @cached_property
    def num_packets(self) -> int:
        """Number of radio packets in a frame."""
        return -(-self.num_values // self.values_per_packet)

    @cached_property
    def num_scalar_places(self) -> int:
        """Numbers of each packet whose bytes hold its scalars instead."""
        return 4 * self.scalars_per_packet // self.body_dtype.itemsize

    @cached_property
    def scalar_places(self) -> npt.NDArray[np.int64]:
        """Indices of these numbers, shape (num_packets, num_scalar_places)."""
        return np.cumsum(self.values_of_each())[:, None] + np.arange(-self.num_scalar_places, 0)

    @cached_property
    def packs_scalars(self) -> bool:
        """Whether packets have scalars in another format than their numbers."""
        return self.num_scalar_places > self.scalars_per_packet

    def without_scalars(self, x: Float32s) -> Float32s:
        """Return a copy of x, shape (num_values,), with zeros in the places of the scalars."""
        x = x.copy()
        x[self.scalar_places] = 0
        return x

    @cached_property
    def slice_bytes(self) -> int:
        """Body bytes of a full packet."""
        return self.values_per_packet * self.body_dtype.itemsize

    @cached_property
    def row_bytes(self) -> int:
        """Bytes of a full packet: its slice and its trailer."""
        return self.slice_bytes + self.trailer_dtype.itemsize

    @cached_property
    def body_bytes(self) -> int:
        """Bytes of all numbers."""
        return self.num_values * self.body_dtype.itemsize

    @cached_property
    def payload_bytes(self) -> int:
        """Bytes of body and trailers."""
        return self.body_bytes + self.num_packets * self.trailer_dtype.itemsize

    @cached_property
    def packet_bits(self) -> npt.NDArray[np.int64]:
        """Bits on the air of each packet, shape (num_packets,)."""
        bits = np.full(self.num_packets, 8 * self.row_bytes, dtype=np.int64)
        bits[-1] -= 8 * (self.num_packets * self.slice_bytes - self.body_bytes)
        return bits

    @cached_property
    def max_packet_bits(self) -> int:
        """Bits on the air of the largest packet."""
        return int(self.packet_bits.max())

    @cached_property
    def num_bits(self) -> int:
        """Bits on the air of all packets."""
        return int(self.packet_bits.sum())

    @cached_property
    def content_bits(self) -> int:
        """Bits that a paper would count: numbers and any indices, but no checksums, scales or padding."""
        return 8 * self.body_bytes

    def body(self, payload: Bytes) -> npt.NDArray[np.generic]:
        """Return a view of the numbers of a payload, shape (num_values,)."""
        return payload[: self.body_bytes].view(self.body_dtype)

    def trailers(self, payload: Bytes) -> npt.NDArray[np.void]:
        """Return a view of the trailers of a payload, shape (num_packets,)."""
        return payload[self.body_bytes :].view(self.trailer_dtype)

    def write_scales(self, payload: Bytes, scales: Float32s) -> None:
        """Write the scales, shape (num_packets, scales_per_packet), into the trailers of a payload."""
        written = scales.view(np.uint32) >> _MANTISSA_BITS if self.kind == "fp8" else scales
        self.trailers(payload)["scale"] = written

    def scales(self, payload: Bytes) -> Float32s:
        """Return the scales in the trailers of a payload, shape (num_packets, scales_per_packet)."""
        written = self.trailers(payload)["scale"]
        if self.kind == "fp8":
            return (written.astype(np.uint32) << _MANTISSA_BITS).view(np.float32)
        return written.copy()

    def quantisation_steps(self, payload: Bytes) -> Float32s | None:
        """Return the smallest difference that each scale resolves, in the shape of `scales`; None without.

        A custom format is taken to resolve as much as int8.
        """
        if not self.has_scales:
            return None
        if self.kind in _INT8_KINDS:
            return self.scales(payload)
        per_scale = e4m3.SMALLEST if self.kind == "fp8" else 1 / INT8_MAX
        return self.scales(payload) * np.float32(per_scale)

    def values(self, packet: int) -> slice:
        """Return the slice of the num_values numbers that a packet carries."""
        start = packet * self.values_per_packet
        return slice(start, min(start + self.values_per_packet, self.num_values))

    def gather(self, payload: Bytes, packets: npt.NDArray[np.int64]) -> Bytes:
        """Copy packets (ascending) as they are sent: one row each, with the slice followed by its trailer."""
        step, tail = self.slice_bytes, self.trailer_dtype.itemsize
        air = np.empty((len(packets), step + tail), dtype=np.uint8)
        trailers = payload[self.body_bytes :].reshape(self.num_packets, tail)
        num_full = self.body_bytes // step
        full = packets[packets < num_full]
        air[: len(full), :step] = payload[: num_full * step].reshape(num_full, step)[full]
        air[: len(full), step:] = trailers[full]
        if len(full) < len(packets):  # packets are in order, so a short last packet is the last row
            rest = self.body_bytes - num_full * step
            air[-1, :rest] = payload[num_full * step : self.body_bytes]
            air[-1, rest : rest + tail] = trailers[-1]
        return air

    def scatter(self, air: Bytes, packets: npt.NDArray[np.int64]) -> "Selection":
        """Build a payload from rows as `gather` returns them."""
        part = self.subset(packets)
        step, tail = self.slice_bytes, self.trailer_dtype.itemsize
        payload = np.empty(part.payload_bytes, dtype=np.uint8)
        num_full = part.body_bytes // step
        payload[: num_full * step].reshape(num_full, step)[:] = air[:num_full, :step]
        trailers = payload[part.body_bytes :].reshape(part.num_packets, tail)
        trailers[:num_full] = air[:num_full, step:]
        if num_full < len(packets):
            rest = part.body_bytes - num_full * step
            payload[num_full * step : part.body_bytes] = air[-1, :rest]
            trailers[-1] = air[-1, rest : rest + tail]
        return Selection(packets, part, payload)

    def subset(self, packets: npt.NDArray[np.int64]) -> "Layout":
        """Return the layout of a payload with only these packets, in ascending order."""
        num_values = len(packets) * self.values_per_packet
        if len(packets) and packets[-1] == self.num_packets - 1:  # the last one may be short
            num_values -= self.num_packets * self.values_per_packet - self.num_values
        return replace(self, num_values=num_values)

    def values_of_each(self) -> npt.NDArray[np.int64]:
        """Return the count of numbers in each packet, shape (num_packets,)."""
        counts = np.full(self.num_packets, self.values_per_packet, dtype=np.int64)
        counts[-1] = self.num_values - (self.num_packets - 1) * self.values_per_packet
        return counts

    def cut(self, number: int) -> tuple["Chunk", ...]:
        """Split the numbers into contiguous chunks of nearly equal size, each with its own packets.

        Raises BadInput if there are fewer numbers than chunks.
        """
        if number > self.num_values:
            raise BadInput(f"model: {self.num_values} parameters cannot be split into {number} chunks")
        ends = [self.num_values * k // number for k in range(number + 1)]
        return tuple(Chunk(slice(start, stop), self._between(start, stop)) for start, stop in pairwise(ends))

    def buckets(self, bucket_bytes: int) -> tuple["Chunk", ...]:
        """Split a frame into runs of whole packets, each of at most bucket_bytes as float32, or one packet.

        Unlike `cut`, this changes no packet. If there are several buckets, each has one number format.
        """
        if 4 * self.num_values <= bucket_bytes:
            return (Chunk(slice(0, self.num_values), self),)
        buckets = []
        for section in self.sections:
            layout, first = section.layout, section.values.start
            num_packets = max(1, bucket_bytes // (4 * layout.values_per_packet))
            size = layout.values_per_packet * (num_packets - num_packets % _VECTOR_VALUES or num_packets)
            for start, stop in pairwise((*range(0, layout.num_values, size), layout.num_values)):
                buckets.append(Chunk(slice(first + start, first + stop), layout._between(start, stop)))
        return tuple(buckets)

    def first(self, num_values: int) -> "Layout":
        """Return the layout of a message that ends after so many numbers."""
        return self._between(0, num_values)

    def _between(self, start: int, stop: int) -> "Layout":
        """Return the layout of a frame with only the numbers from start to stop."""
        return replace(self, num_values=stop - start)


@dataclass(frozen=True)
class Section:
    """Part of a frame with one number format: its layout, and its slices of numbers, packets and bytes."""

    layout: Layout
    values: slice
    packets: slice
    payload: slice

    def among(self, packets: npt.NDArray[np.int64]) -> tuple[slice, npt.NDArray[np.int64]]:
        """Return where its packets are among some of the frame (ascending), and their own numbers."""
        rows = slice(*np.searchsorted(packets, (self.packets.start, self.packets.stop)).tolist())
        return rows, packets[rows] - self.packets.start


@dataclass(frozen=True)
class Chunk:
    """Contiguous part of a parameter vector: its slice of the numbers, and its layout as packets."""

    values: slice
    layout: Layout


@dataclass(frozen=True)
class Selection:
    """Some packets of a frame, in ascending order, as a payload with its own layout."""

    packets: npt.NDArray[np.int64]
    layout: Layout
    payload: Bytes


def pack_selection(payload: Bytes, layout: Layout, packets: npt.NDArray[np.int64]) -> Bytes:
    """Return the payload that sends only these packets (ascending): their bitmap, then their payload."""
    wanted = np.zeros(layout.num_packets, dtype=np.bool_)
    wanted[packets] = True
    part = layout.scatter(layout.gather(payload, packets), packets)
    side = np.zeros(side_bytes(-(-layout.num_packets // 8)), dtype=np.uint8)
    side[: -(-layout.num_packets // 8)] = np.packbits(wanted)
    return np.concatenate((side, part.payload))


def parse_selection(data: Bytes, layout: Layout) -> Selection:
    """Parse the bytes that `pack_selection` returns; raises FrameError for anything else."""
    start = side_bytes(-(-layout.num_packets // 8))
    if len(data) < start:
        raise FrameError("too short for the bitmap of its packets")
    bits = np.unpackbits(data[:start])
    if bits[layout.num_packets :].any():
        raise FrameError("its bitmap has bits beyond the last packet")
    packets = np.flatnonzero(bits[: layout.num_packets])
    part = layout.subset(packets)
    if not len(packets) or len(data) != start + part.payload_bytes:
        raise FrameError("its size does not match the packets in its bitmap")
    return Selection(packets, part, data[start:])


def side_bytes(num_bytes: int) -> int:
    """Round the size of side information up, so that the payload after it is aligned."""
    return -(-num_bytes // _ALIGNMENT_BYTES) * _ALIGNMENT_BYTES


def encode(x: Float32s, layout: Layout, payload: Bytes, rng: np.random.Generator | None) -> None:
    """Write x, shape (num_values,), into payload as radio packets.

    float16 clips to its range (out_of_range.py counts that). Formats of 8 bits round stochastically, so that
    E[decode(encode(x))] = x, and need rng; int8 to floor(x / scale + u) with u uniform in [0, 1) (Alistarh et
    al., "QSGD", NeurIPS 2017). Infinite numbers and NaN decode to a packet that finite_packets rejects, never
    to a finite number.
    """
    if not layout.packs_scalars:
        _encode_numbers(x, layout, payload, rng)
        return
    _encode_numbers(layout.without_scalars(x), layout, payload, rng)
    scalars = x[layout.scalar_places[:, -layout.scalars_per_packet :].ravel()]
    layout.body(payload)[layout.scalar_places.ravel()] = scalars.view(layout.body_dtype)


def _encode_numbers(x: Float32s, layout: Layout, payload: Bytes, rng: np.random.Generator | None) -> None:
    body = layout.body(payload)
    match layout.kind:
        case "float32":
            np.copyto(body, x)
        case "float16":
            np.copyto(body, np.clip(x, -FLOAT16_MAX, FLOAT16_MAX), casting="same_kind")
            if not _all_finite(x):
                np.copyto(body, np.float16("nan"), where=~np.isfinite(x))
        case kind:
            assert rng is not None
            scale = scales(_peaks(x, layout), kind)
            layout.write_scales(payload, scale)
            with np.errstate(invalid="ignore"):  # a diverged model: its scale is not finite
                values = x / _spread(np.where(scale == 0, 1, scale), layout)
                if kind in _INT8_KINDS:
                    values += rng.random(layout.num_values, dtype=np.float32)
                    np.copyto(body, np.clip(np.floor(values), -INT8_MAX, INT8_MAX), casting="unsafe")
                elif kind == "fp8":
                    body[:] = e4m3.encode(values, rng)
                else:
                    body[:] = custom_format(kind, layout.options).encode(values, rng)


def decode(payload: Bytes, layout: Layout) -> Float32s:
    """Return the numbers of a payload, shape (num_values,); float32 is a view, never a copy."""
    body = layout.body(payload)
    if not layout.packs_scalars:
        return _decode_numbers(body, layout, payload)
    places, codes = layout.scalar_places, body.copy()
    codes[places] = codes[0]  # the bytes of a scalar may be no valid codes of a custom format
    x = _decode_numbers(codes, layout, payload)
    x[places] = 0
    x[places[:, -layout.scalars_per_packet :].ravel()] = body[places.ravel()].view("<f4")
    return x


def _decode_numbers(body: npt.NDArray[np.generic], layout: Layout, payload: Bytes) -> Float32s:
    match layout.kind:
        case "float32":
            return body  # type: ignore[return-value]  # the view's dtype is this kind's
        case kind if kind == "float16" or kind in _INT8_KINDS:
            x = body.astype(np.float32)
        case "fp8":
            x = e4m3.decode(body)  # type: ignore[arg-type]
        case own:
            x = custom_format(own, layout.options).decode(body).astype(np.float32)  # type: ignore[arg-type]
    if layout.has_scales:
        with np.errstate(over="ignore", invalid="ignore"):  # the scale of a diverged model
            x *= _spread(layout.scales(payload), layout)
    return x


def scales(peaks: Float32s, kind: str) -> Float32s:
    """Return the scales of an 8-bit format for the largest magnitudes of the numbers that share them."""
    if kind in _INT8_KINDS:
        return peaks / np.float32(INT8_MAX)
    if kind == "fp8":
        return e4m3.scales(peaks)
    return peaks


def _peaks(x: Float32s, layout: Layout) -> Float32s:
    """Return the largest magnitude for each scale, shape (num_packets, scales_per_packet)."""
    magnitudes = np.zeros(
        layout.num_values + 1, dtype=np.float32
    )  # the last one is for scales without numbers
    np.abs(x, out=magnitudes[:-1])
    first = np.arange(layout.num_packets)[:, None] * layout.values_per_packet
    starts = first + np.arange(0, layout.values_per_packet, layout.block_values)
    return np.maximum.reduceat(magnitudes, np.minimum(starts, layout.num_values).ravel()).reshape(
        starts.shape
    )


def _spread(scales: Float32s, layout: Layout) -> Float32s:
    """Repeat each scale, shape (num_packets, scales_per_packet), for its numbers: shape (num_values,)."""
    of_packets = scales.repeat(layout.block_values, axis=1)[:, : layout.values_per_packet]
    return of_packets.reshape(-1)[: layout.num_values]


def finite_packets(x: Float32s, layout: Layout) -> npt.NDArray[np.bool_]:
    """Return which packets have only finite numbers, shape (num_packets,)."""
    if _all_finite(x):
        return np.ones(layout.num_packets, dtype=np.bool_)
    return np.logical_and.reduceat(np.isfinite(x), np.arange(0, layout.num_values, layout.values_per_packet))


def _all_finite(x: Float32s) -> bool:
    """Check x cheaply: its squared norm is finite only if every number is.

    May return False for finite numbers above 1e19.
    """
    with np.errstate(over="ignore", invalid="ignore"):
        return isfinite(np.dot(x, x))
