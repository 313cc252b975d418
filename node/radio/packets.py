"""Encodes parameters into payloads and decodes them, for models on the host and on a GPU.

On the host this is the codec of `protocol`. On a GPU, torch does the same work there, and each frame crosses
between GPU and host once, encoded. Random numbers always come from the host. So both write the same bytes and
read the same values.
"""
# See docs/decisions/processes.md#work-on-the-gpu-and-on-the-host

from math import isfinite

import numpy as np
import torch
from torch.nn.functional import pad

from node.host.processor import bring
from protocol.arrays import Bytes
from protocol.link.bit_errors import Counts, Mask
from protocol.random_streams import Purpose, stream
from protocol.wire.codecs import e4m3
from protocol.wire.codecs.codec import (
    BODY_DTYPE,
    FLOAT16_MAX,
    INT8_MAX,
    Layout,
    decode,
    encode,
    finite_packets,
    scales,
)
from protocol.wire.codecs.out_of_range import count_out_of_range
from protocol.wire.codecs.rounded import round_to_bits


def rounding_stream(
    layout: Layout, seed: int, round_: int, *, part: int, device: int
) -> np.random.Generator | None:
    """Return the random generator for rounding a part of a round to 8 bits; None for other codecs.

    Stochastic rounding keeps the mean unbiased.
    """
    if not layout.has_scales:
        return None
    return stream(seed, Purpose.QUANTISATION, round_=round_, attempt=part, a=device)


def encode_packets(
    x: torch.Tensor, layout: Layout, payload: Bytes, rounding: np.random.Generator | None
) -> int:
    """Encode x, shape (num_values,), into a payload; return how many values are out of range of its format.

    Only 8-bit formats need and use `rounding`.
    """
    if layout.num_exact:
        return sum(
            encode_packets(x[s.values], s.layout, payload[s.payload], rounding) for s in layout.sections
        )
    layout = layout.coded
    if x.is_cpu or _needs_host(layout):
        encode(x.cpu().numpy(), layout, payload, rounding)
    else:
        torch.from_numpy(layout.body(payload)).copy_(_encoded(x, layout, payload, rounding))
    return count_out_of_range(payload, layout, lambda: layout.without_scalars(x.cpu().numpy()))


def quantised(x: torch.Tensor, layout: Layout, bits: int, rng: np.random.Generator) -> torch.Tensor:
    """Return x, shape (num_values,), rounded to the bits per number that a policy has chosen."""
    return bring(round_to_bits(x.detach().cpu().numpy(), layout, bits, rng), x.device)


def decoded_copy(x: torch.Tensor, payload: Bytes, layout: Layout) -> torch.Tensor | None:
    """Return x as receivers decode it from this payload; None if that is x itself."""
    return None if layout.kind == "float32" else decode_packets(payload, layout, like=x)


def decode_packets(payload: Bytes, layout: Layout, *, like: torch.Tensor) -> torch.Tensor:
    """Decode the values of a payload, shape (num_values,), to where `like` is (host or GPU).

    On the host, float32 values are a view of the payload.
    """
    if layout.num_exact:
        return torch.cat([decode_packets(payload[s.payload], s.layout, like=like) for s in layout.sections])
    layout = layout.coded
    if like.is_cpu:
        return torch.from_numpy(decode(payload, layout))
    if _needs_host(layout):
        return bring(decode(payload, layout), like.device)
    body = bring(layout.body(payload), like.device)
    x = (body.view(torch.float8_e4m3fn) if layout.kind == "fp8" else body).float()
    if layout.has_scales:
        x *= _spread_scales(bring(layout.scales(payload), like.device), layout)
    return x


def is_finite(x: torch.Tensor) -> bool:
    """Check x cheaply: its sum is finite only if every number is. False if the sum overflows, too."""
    return isfinite(x.sum().item())


def finite(x: torch.Tensor, layout: Layout) -> Mask:
    """Return which packets hold only finite values, shape (num_packets,)."""
    if layout.num_exact:
        return np.concatenate([finite(x[s.values], s.layout) for s in layout.sections])
    layout = layout.coded
    if x.is_cpu:
        return finite_packets(x.numpy(), layout)
    return _peaks(x, layout).isfinite().all(dim=1).cpu().numpy()


def spread(of_packets: torch.Tensor, layout: Layout) -> torch.Tensor:
    """Repeat one number per packet, shape (num_packets,), for each of its values: shape (num_values,)."""
    if layout.num_exact:
        return torch.cat([spread(of_packets[s.packets], s.layout) for s in layout.sections])
    return of_packets.repeat_interleave(layout.coded.values_per_packet)[: layout.num_values]


def value_indices(packets: Counts, layout: Layout) -> Counts:
    """Return the indices of all values that some packets (ascending) carry."""
    sizes = layout.values_of_each()
    ends, taken = np.cumsum(sizes)[packets], sizes[packets]
    return np.arange(taken.sum()) + np.repeat(ends - np.cumsum(taken), taken)


def packet_rows(x: torch.Tensor, layout: Layout) -> tuple[torch.Tensor, torch.Tensor]:
    """View x, shape (num_values,), as one row for each packet but the last, and the values of the last."""
    last = layout.values(layout.num_packets - 1).start
    return x[:last].view(-1, layout.values_per_packet), x[last:]


def take_packets(x: torch.Tensor, packets: Counts, layout: Layout) -> torch.Tensor:
    """Copy the values of some packets, in ascending order, out of x, shape (num_values,)."""
    if layout.num_exact:
        return x[bring(value_indices(packets, layout), x.device)]
    rows, last = packet_rows(x, layout.coded)
    taken = rows[bring(packets[packets < len(rows)], x.device)].view(-1)
    return torch.cat((taken, last)) if len(packets) and packets[-1] == len(rows) else taken


def spans(packets: Mask, layout: Layout) -> list[slice]:
    """Return the value ranges of the marked packets, shape (num_packets,).

    Adjacent packets share a range. Losses come in bursts, so there are few ranges.
    """
    edges = np.flatnonzero(np.diff(np.concatenate(([False], packets, [False])).view(np.int8)))
    return [
        slice(layout.values(start).start, layout.values(stop - 1).stop)
        for start, stop in zip(edges[::2].tolist(), edges[1::2].tolist(), strict=True)
    ]


def _needs_host(layout: Layout) -> bool:
    """Say whether only the host has the codec: with a custom format, or with scalars in another format."""
    return layout.kind not in BODY_DTYPE or layout.packs_scalars


def _encoded(
    x: torch.Tensor, layout: Layout, payload: Bytes, rounding: np.random.Generator | None
) -> torch.Tensor:
    """Return the body of a payload, rounded as `codec.encode` does, where x is (host or GPU).

    Also writes the scales of int8 and fp8 to the payload.
    """
    match layout.kind:
        case "float32":
            return x
        case "float16":
            most = float(FLOAT16_MAX)
            return x.clamp(-most, most).masked_fill(~x.isfinite(), torch.nan).half()
        case kind:
            assert rounding is not None
            scale = scales(_peaks(x, layout).cpu().numpy(), kind)
            layout.write_scales(payload, scale)
            values = x / _spread_scales(bring(np.where(scale == 0, np.float32(1), scale), x.device), layout)
            if kind == "int8":
                values += bring(rounding.random(layout.num_values, dtype=np.float32), x.device)
                return values.floor_().clamp_(-INT8_MAX, INT8_MAX).to(torch.int8)
            bits = (values * e4m3.TO_FLOAT32_BITS).view(torch.int32)
            upper = (
                bits + bring(e4m3.draw_rounding(layout.num_values, rounding), x.device)
            ) >> e4m3.DROPPED_BITS
            return (upper & 0x7F | upper >> 4 & 0x80).to(torch.uint8)


def _spread_scales(of_blocks: torch.Tensor, layout: Layout) -> torch.Tensor:
    """Repeat each scale, shape (num_packets, scales_per_packet), for its values: shape (num_values,)."""
    of_packets = of_blocks.repeat_interleave(layout.block_values, dim=1)[:, : layout.values_per_packet]
    return of_packets.reshape(-1)[: layout.num_values]


def _peaks(x: torch.Tensor, layout: Layout) -> torch.Tensor:
    """Return the largest magnitude, or NaN, for each scale, shape (num_packets, scales_per_packet)."""
    missing = layout.num_packets * layout.values_per_packet - layout.num_values
    packets = pad(x.abs(), (0, missing)).view(layout.num_packets, -1)
    missing = layout.scales_per_packet * layout.block_values - layout.values_per_packet
    return pad(packets, (0, missing)).view(layout.num_packets, layout.scales_per_packet, -1).amax(dim=2)
