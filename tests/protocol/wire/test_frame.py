"""Frame headers and control messages: round trips, and errors for invalid input."""

import json
import math
import re
import struct
import zlib
from contextlib import suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from protocol.errors import FrameError
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation
from protocol.experiment.sections.runtime import Runtime
from protocol.radio.modulation import BITS_PER_SYMBOL
from protocol.radio.packet_errors import PacketErrorTable
from protocol.wire.codecs.codec import Layout
from protocol.wire.frame import (
    FLAG_FINAL,
    HEADER_BYTES,
    MAGIC,
    MAX_HEADER_BYTES,
    MODULATION_NUMBER,
    MODULATION_OF,
    UNADAPTED,
    VERSION,
    Adaptation,
    Header,
    Kind,
    codec_fields,
    run_number,
    unpack,
)
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import (
    Bye,
    ChangeAddress,
    DeviceDied,
    Refuse,
    Stop,
    Welcome,
    from_coordinator,
)
from protocol.wire.messages.from_device import Done, Failed, Hello, Ready, Score, from_device
from tests.support import ROOT
from tests.support.builders import make_cost, make_link, make_neighbour, make_report, make_stages, make_start

fixed = settings(derandomize=True, deadline=None)

WIRE = ROOT / "docs" / "developers/wire.md"

uint8, uint32, uint64 = (st.integers(0, 2**bits - 1) for bits in (8, 32, 64))
headers = st.builds(
    Header,
    kind=st.sampled_from(Kind),
    run=uint64,
    correction_epoch=uint32,
    sender=uint32,
    incarnation=uint32,
    round=uint32,
    part=st.integers(0, 2**16 - 1),
    attempt=st.integers(0, 255),
    modulation=st.integers(0, 6),
    codec=uint8,
    flags=uint8,
    num_values=uint32,
    packet_bytes=uint32,
    payload_bytes=uint32,
    bucket=st.integers(0, 2**32 - 1),
    num_devices=st.integers(0, 2**16 - 1),
    air_s=st.floats(0, allow_infinity=False),
    length=st.just(0),
    adaptation=st.just(UNADAPTED),
)
GOOD = Header(
    kind=Kind.PARAMETERS,
    run=2**63 + 1,
    correction_epoch=6,
    sender=7,
    incarnation=8,
    round=9,
    part=300,
    attempt=5,
    modulation=4,
    codec=2,
    flags=1,
    num_values=100_000,
    packet_bytes=512,
    payload_bytes=403_000,
    air_s=1.25,
)


def with_crc(fields):
    return fields + struct.pack("<I", zlib.crc32(fields))


@fixed
@given(headers)
def test_header_round_trip(header):
    packed = header.pack()
    assert len(packed) == HEADER_BYTES + 4 * bool(header.bucket) + 2 * bool(header.num_devices)
    assert unpack(packed) == header
    assert unpack(memoryview(bytearray(packed))) == header


def test_adaptation_extends_the_header():
    header = GOOD._replace(adaptation=Adaptation(airtime_s=0.1))
    packed = header.pack()
    assert HEADER_BYTES < len(packed) <= MAX_HEADER_BYTES
    assert unpack(packed) == header
    with pytest.raises(FrameError, match="checksum"):
        unpack(packed[:56] + b"\1" + packed[57:])
    with pytest.raises(FrameError, match="airtime_s is not a time"):
        unpack(GOOD._replace(adaptation=Adaptation(airtime_s=math.nan)).pack())


@pytest.mark.parametrize("adaptation", [Adaptation(), Adaptation(airtime_s=0.1)])
def test_a_length_extends_the_header(adaptation):
    header = GOOD._replace(adaptation=adaptation, length=7)
    assert len(header.pack()) == len(header._replace(length=0).pack()) + 8 <= MAX_HEADER_BYTES
    assert unpack(header.pack()) == header


def test_header_matches_documented_table():
    """The byte table is read from docs/developers/wire.md."""
    header = WIRE.read_text().partition("### Header: 60 bytes")[2]
    table = re.findall(r"^\| (\d+) \| (\d+) \| (\w+) \| (.+?) \|", header, re.MULTILINE)
    packed, end, fields = GOOD.pack(), 0, {}
    for offset, num_bytes, kind, name in table:
        assert int(offset) == end
        end += int(num_bytes)
        part = packed[int(offset) : end]
        if kind.startswith("uint"):
            assert kind == f"uint{8 * int(num_bytes)}"
            fields[name] = int.from_bytes(part, "little")
        else:
            fields[name] = struct.unpack("<d", part)[0] if kind == "float64" else part
    assert end == HEADER_BYTES
    assert fields.pop("magic") == b"HSAY"
    assert fields.pop("version") == VERSION
    assert fields.pop("header CRC") == zlib.crc32(packed[:-4])
    assert Header(**fields) == GOOD


def test_header_matches_documented_example():
    """The final acknowledgement by device 1 of attempt 1 in round 3, as in docs/developers/wire.md."""
    (block,) = re.findall(r"^```\n((?:[0-9a-f]{2}[ \n]+){60})```", WIRE.read_text(), re.MULTILINE)
    codec, flags, num_values, packet_bytes = codec_fields(Layout("float32", 1000, 512, checked=True))
    header = Header(
        kind=Kind.ACK,
        run=run_number("golden"),
        correction_epoch=0,
        sender=1,
        incarnation=0,
        round=3,
        part=0,
        attempt=1,
        modulation=0,
        codec=codec,
        flags=flags | FLAG_FINAL,
        num_values=num_values,
        packet_bytes=packet_bytes,
        payload_bytes=1,
        air_s=0.42104,
    )
    assert header.pack() == bytes.fromhex(block)
    assert unpack(bytes.fromhex(block)) == header


def test_modulation_numbers():
    """As in docs/developers/wire.md: 1 BPSK, 2 QPSK, 3 16-QAM, 4 64-QAM, 5 256-QAM, 6 Shannon rate."""
    assert sorted(MODULATION_NUMBER, key=MODULATION_NUMBER.get) == [*BITS_PER_SYMBOL, "shannon"]
    assert sorted(MODULATION_NUMBER.values()) == [1, 2, 3, 4, 5, 6]
    assert all(MODULATION_OF[number] == modulation for modulation, number in MODULATION_NUMBER.items())


@fixed
@given(st.binary(max_size=3 * HEADER_BYTES))
def test_header_of_arbitrary_bytes(data):
    with pytest.raises(FrameError):
        unpack(data)


@fixed
@given(
    kind=st.integers(0, 5),
    modulation=st.integers(0, 7),
    part=st.integers(0, 2**16 - 1),
    air_s=st.floats(),
    noise=st.binary(min_size=39, max_size=39),
)
@example(kind=0, modulation=0, part=0, air_s=0.0, noise=bytes(39))
@example(kind=1, modulation=1, part=0, air_s=0.0, noise=bytes(39))
def test_header_of_arbitrary_fields(kind, modulation, part, air_s, noise):
    """With valid magic, version and checksum, any fields give a header or a FrameError.

    A header that is read packs to the same bytes.
    """
    fields = MAGIC + bytes([VERSION, kind]) + noise[:27] + struct.pack("<BH", modulation, part)
    fields += noise[27:] + struct.pack("<d", air_s)
    assert len(fields) == HEADER_BYTES - 4
    try:
        header = unpack(with_crc(fields))
    except FrameError:
        assert kind not in (1, 2, 3) or modulation > 6 or not 0 <= air_s < math.inf
        return
    assert header.pack() == with_crc(fields)


def test_header_crc_detects_bit_errors():
    packed = GOOD.pack()
    for bit in range(8 * HEADER_BYTES):
        flipped = bytearray(packed)
        flipped[bit // 8] ^= 1 << bit % 8
        with pytest.raises(FrameError):
            unpack(bytes(flipped))


@pytest.mark.parametrize("size", [*range(HEADER_BYTES), HEADER_BYTES + 1, 2 * HEADER_BYTES, 1 << 20])
def test_header_of_wrong_size(size):
    data = (GOOD.pack() * (size // HEADER_BYTES + 1))[:size]
    with pytest.raises(FrameError, match=f"header of {size} bytes, expected {HEADER_BYTES}"):
        unpack(data)


@pytest.mark.parametrize(
    ("at", "value", "reason"),
    [
        (0, b"X", "not a Hearsay frame"),
        (4, bytes([VERSION + 1]), f"wire version {VERSION + 1}, expected {VERSION}"),
        (5, b"\xff", "unknown kind 255"),
        (5, b"\x00", "unknown kind 0"),
        (33, b"\x07", "unknown modulation 7"),
        (33, b"\xff", "unknown modulation 255"),
        (48, struct.pack("<d", math.nan), "air_s is not a time"),
        (48, struct.pack("<d", math.inf), "air_s is not a time"),
        (48, struct.pack("<d", -1.0), "air_s is not a time"),
    ],
)
def test_invalid_field_with_valid_crc(at, value, reason):
    fields = bytearray(GOOD.pack()[:-4])
    fields[at : at + len(value)] = value
    with pytest.raises(FrameError, match=reason):
        unpack(with_crc(bytes(fields)))


def test_wrong_header_crc():
    with pytest.raises(FrameError, match="header checksum is wrong"):
        unpack(GOOD.pack()[:-1] + b"?")


def test_shape_distinguishes_layouts():
    layouts = [
        Layout(kind, num_values, packet_bytes, checked)
        for kind in ("float32", "float16", "int8", "fp8")
        for num_values in (10, 11)
        for packet_bytes in (64, 65)
        for checked in (True, False)
    ]
    assert len({codec_fields(layout) for layout in layouts}) == len(layouts)


def test_run_number():
    assert run_number("quickstart-20250101-120000") == run_number("quickstart-20250101-120000")
    assert len({run_number(f"run-{k}") for k in range(1000)}) == 1000
    assert all(0 <= run_number(f"run-{k}") < 2**64 for k in range(1000))


# Control messages

ENDLESS = Experiment(
    aggregation=Aggregation(round_deadline_air_s=math.inf), runtime=Runtime(coordinator_grace_s=math.inf)
)
STAGES = make_stages(train=1, encode=2, send=3, wait=4, air=5, decode=6, mix=7, pace=8)
COST = make_cost(air_s=7.5, compute_air_s=1.5, slot_wait_air_s=0.25, compute_j=0.5, idle_j=0.125)
LINK = make_link(
    packets_sent=4,
    packets_resent=2,
    attempts=3,
    packets_corrupted=1,
    packets_lost=2,
    bit_errors=3,
    tx_air_s=0.1,
    rx_air_s=0.2,
    tx_j=0.01,
    rx_j=0.02,
    missing="air",
)
TABLE = PacketErrorTable(
    modulation="qpsk",
    code_rate=0.5,
    packet_bits=512,
    snr_db=(0.0, 1.0),
    packet_loss=(0.5, 0.0),
    residual_ber=(0.1, 0.1),
    num_packets=(100, 100),
)
FROM_DEVICE = [
    Hello(pid=1, host="here"),
    Ready(
        address="tcp://127.0.0.1:1",
        schema_hash="ab",
        num_parameters=9,
        num_exchanged=9,
        payload_bytes=36,
        num_samples=8,
        score=Score(),
    ),
    make_report(
        1,
        2,
        loss=0.5,
        test_loss=math.inf,
        bytes_sent=3,
        links={4: LINK},
        dropped={"5: stale round": 6},
        cost=COST,
        deadlines_missed=2,
        wall_s=8.5,
        stages_wall_s=STAGES,
    ),
    Done(run_id="r", device=1, rounds=2, parameters="device-1.safetensors"),
    Failed(reason="out of luck"),
]
FROM_COORDINATOR = [
    Welcome(run_id="r", correction_epoch=0, device=1, incarnation=0, experiment=ENDLESS, run_dir="runs/r"),
    Refuse(reason="full"),
    ChangeAddress(towards="10.0.0.2"),
    make_start(
        make_neighbour(1, weight=0.25, mean_snr_db=9.5, position_m=(1.5, 2.5)), packet_errors=(TABLE,)
    ),
    DeviceDied(device=1, incarnation=0),
    Stop(),
    Bye(),
]

# The default alphabet, for which Hypothesis would first try to encode each code point.
characters = st.characters(exclude_categories=["Cs"])
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(characters),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(characters, max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)


@pytest.mark.parametrize("message", FROM_DEVICE, ids=lambda message: message.kind)
def test_message_from_device(message):
    assert from_device(pack(message)) == message
    with pytest.raises(FrameError, match="control message"):
        from_coordinator(pack(message))


@pytest.mark.parametrize("message", FROM_COORDINATOR, ids=lambda message: message.kind)
def test_message_from_coordinator(message):
    assert from_coordinator(pack(message)) == message
    with pytest.raises(FrameError, match="control message"):
        from_device(pack(message))


@pytest.mark.parametrize("read", [from_device, from_coordinator])
@fixed
@given(data=st.binary(max_size=200))
@example(data=b"[" * 100_000)
@example(data=b'{"kind":' * 10_000)
@example(data=b'{"kind":"hello","pid":' + b"9" * 10_000 + b',"host":"\\ud800"}')
@example(data=b'{"kind":"done","run_id":"r","device":-1,"rounds":1,"parameters":"p"}')
def test_message_of_arbitrary_bytes(read, data):
    with pytest.raises(FrameError, match="control message"):
        read(data)


@fixed
@given(value=json_values)
def test_message_with_replaced_field(value):
    """Each value is tried in every field of every message."""
    for read, sent in ((from_device, FROM_DEVICE), (from_coordinator, FROM_COORDINATOR)):
        for message in sent:
            fields = json.loads(pack(message))
            if "experiment" in fields:
                fields["experiment"] = {}  # the defaults, which are quickest to validate
            for key in (*fields, "another"):
                with suppress(FrameError):
                    assert read(json.dumps(fields | {key: value}).encode()) is not None


@fixed
@given(st.data())
def test_message_with_changed_byte(data):
    message = data.draw(st.sampled_from(FROM_DEVICE + FROM_COORDINATOR))
    read = from_device if message in FROM_DEVICE else from_coordinator
    packed = bytearray(pack(message))
    at = data.draw(st.integers(0, len(packed) - 1))
    packed[at : at + 1] = data.draw(st.binary(max_size=1))
    try:
        assert read(bytes(packed)) is not None
    except FrameError:
        return
