"""Medium access: slots of three colours, calculated by hand in microseconds.

A header of 60 bytes is 480 bits, and 300 values in packets of 15 with a CRC are 20 packets of 512 bits.
At 1 MHz a bit of BPSK takes a microsecond, so the packets take 5120 with QPSK, and header and bitmap 500.
"""

from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Aggregation, Codec
from protocol.experiment.sections.radio import Analog, Radio
from protocol.link.access.medium_access import num_blocks, plan_access
from protocol.link.channel import frame_layout
from protocol.wire.codecs.codec import Layout

fixed = settings(derandomize=True, deadline=None)

US = 1e-6
ARQ = {"arq": "selective_repeat"}
TDMA = Radio(**ARQ)


def plan(radio, *, num_colours=3, max_degree=2, slowest="bpsk", kind="gossip"):
    radio = radio.model_copy(update={"grid": "continuous"})
    experiment = Experiment(radio=radio, codec=Codec(packet_bytes=64), aggregation=Aggregation(kind=kind))
    return plan_access(
        experiment,
        frame_layout(experiment, 300),
        num_colours=num_colours,
        max_degree=max_degree,
        slowest=slowest,
    )


def us(seconds):
    """Round to a picosecond, so that sums of floats compare to whole microseconds."""
    return round(seconds / US, 6)


def test_three_colours_with_acknowledgements():
    """Three data slots of 5120 + 500; then, for each slot, an acknowledgement of 500 from both neighbours."""
    access = plan(TDMA)
    assert (access.num_slots, access.data_turns, access.ack_turns) == (3, 1, 2)
    assert us(access.data_turn_s) == 5620
    assert us(access.ack_turn_s) == 500
    assert us(access.packet_s) == 256
    assert us(access.data_s) == 16_860
    assert us(access.superframe_s) == us(access.attempt_s) == 19_860
    assert [us(access.data_offset_s(slot, 0)) for slot in range(3)] == [0, 5620, 11_240]


def test_acknowledgements_follow_data():
    access = plan(TDMA)
    starts = [us(access.ack_start_s(0.0, slot, turn)) for slot in range(3) for turn in range(2)]
    assert starts == [16_860, 17_360, 17_860, 18_360, 18_860, 19_360]
    assert us(access.ack_start_s(17_360 * US, 0, 1)) == 17_360
    assert us(access.ack_start_s(17_361 * US, 0, 1)) == 17_360 + 19_860


@pytest.mark.parametrize(
    ("ready", "start"),
    [
        (0, 5620),
        (5619.999, 5620),
        (5620, 5620),
        (5620.001, 25_480),
        (19_860, 25_480),
        (25_479.999, 25_480),
        (25_480, 25_480),
        (25_480.001, 45_340),
        (5620 + 1_000_000 * 19_860, 5620 + 1_000_000 * 19_860),
        (5621 + 1_000_000 * 19_860, 5620 + 1_000_001 * 19_860),
    ],
)
def test_next_slot_start(ready, start):
    """The second of three slots begins at 5620, and again every 19,860."""
    assert plan(TDMA).data_start_s(ready * US, 1, 0) / US == pytest.approx(start, rel=1e-13)


@fixed
@given(st.floats(0, 1e5), st.integers(0, 2))
def test_slot_start_is_earliest_possible(ready_s, slot):
    access = plan(TDMA)
    start_s = access.data_start_s(ready_s, slot, 0)
    frames = (start_s - access.data_offset_s(slot, 0)) / access.superframe_s
    assert frames == pytest.approx(round(frames), abs=1e-6)
    slack_s = 1e-8 * access.superframe_s + 1e-15 * ready_s  # tolerance of a slot start, and float rounding
    assert start_s >= ready_s - slack_s
    assert start_s < max(ready_s, access.data_offset_s(slot, 0)) + access.superframe_s + slack_s
    assert access.data_start_s(start_s, slot, 0) == start_s


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_attempt_takes_one_superframe(cast):
    """A frame is acknowledged within its superframe, and retransmitted in the same slot of the next one."""
    access = plan(Radio(cast=cast, **ARQ))
    for slot in range(3):
        for turn in range(access.data_turns):
            sent_s = access.data_start_s(7 * access.superframe_s, slot, turn)
            received_s = sent_s + access.data_turn_s
            for other in range(3):
                for place in range(access.ack_turns):
                    acknowledged_s = access.ack_start_s(received_s, other, place) + access.ack_turn_s
                    assert us(acknowledged_s) <= us(8 * access.superframe_s)
                    again_s = access.data_start_s(acknowledged_s, slot, turn)
                    assert us(again_s - sent_s) == us(access.attempt_s)


def test_unicast_turns_per_neighbour():
    access = plan(Radio(cast="unicast", **ARQ))
    assert (access.data_turns, access.ack_turns) == (2, 2)
    assert us(access.data_turn_s) == 5620
    assert us(access.superframe_s) == 6 * 5620 + 6 * 500
    starts = [us(access.data_offset_s(slot, turn)) for slot in range(3) for turn in range(2)]
    assert starts == [0, 5620, 11_240, 16_860, 22_480, 28_100]
    assert us(access.data_start_s(16_861 * US, 1, 1)) == 16_860 + 36_720


def test_no_bitmap_without_arq():
    access = plan(Radio())
    assert us(access.data_turn_s) == 5120 + 480
    assert us(access.ack_turn_s) == 500
    assert access.ack_turns == 2


def test_ack_turns_of_asymmetric_links():
    access = plan(Radio(symmetric=False))
    assert (access.ack_turns, access.ack_turn_s) == (0, 0)
    assert us(access.superframe_s) == 3 * 5600
    assert plan(Radio(symmetric=False, **ARQ)).ack_turns == 2


def test_slot_length_fits_slowest_rate():
    """BPSK and code rate 1/2 each double the airtime of packets, but not that of side information."""
    assert us(plan(Radio(modulation="qam256", **ARQ), slowest="qpsk").data_turn_s) == 1280 + 500
    adaptive = plan(Radio(modulation="qam256", rate="adaptive", **ARQ))
    assert us(adaptive.data_turn_s) == 10_240 + 500
    assert us(adaptive.packet_s) == 512
    faster = plan(Radio(modulation="qam256", rate="adaptive", **ARQ), slowest="qam16")
    assert us(faster.data_turn_s) == 2560 + 500
    assert us(faster.packet_s) == 128
    assert faster.modulations == ("qam16", "qam64", "qam256")
    coded = plan(Radio(code_rate=0.5, **ARQ))
    assert us(coded.data_turn_s) == 10_240 + 500
    assert us(coded.ack_turn_s) == 500


def test_airtimes_by_hand():
    access = plan(Radio(code_rate=0.5))
    assert us(access.side_airtime_s(20)) == 500
    assert us(access.packets_airtime_s(1024.0, "bpsk")) == 2048
    assert us(access.packets_airtime_s(1024.0, "qam64")) == pytest.approx(2048 / 6, abs=1e-6)
    assert us(access.symbols_airtime_s(300)) == 150


def test_parallel_links_have_no_slots():
    access = plan(Radio(access="parallel", **ARQ))
    assert access.num_slots == 0
    assert access.superframe_s == 0
    assert us(access.attempt_s) == 5620 + 500
    for ready_s in (0.0, 1.2345, 1e6):
        assert access.data_start_s(ready_s, 2, 1) == access.ack_start_s(ready_s, 2, 1) == ready_s
    assert access.data_offset_s(2, 1) == 0


@pytest.mark.parametrize(
    ("cast", "scheme", "parts"),
    [
        ("broadcast", "gossip", 1),
        ("broadcast", "ring", 1),
        ("broadcast", "tree", 2),
        ("broadcast", "auto", 2),
        ("unicast", "gossip", 5),
        ("unicast", "tree", 5),
    ],
)
def test_shared_band_division(cast, scheme, parts):
    """Each of three colours has one part per simultaneous frame; ACKs share the part of their frame."""
    radio = Radio(access="parallel", shared_bandwidth=True, cast=cast, **ARQ)
    access = plan(radio, max_degree=5, kind=scheme)
    assert access.bandwidth_hz == pytest.approx(1e6 / 3 / parts)
    assert us(access.data_turn_s) == pytest.approx(3 * parts * 5620)
    assert us(access.ack_turn_s) == pytest.approx(3 * parts * 500 * (5 if cast == "broadcast" else 1))


@pytest.mark.parametrize("cast", ["broadcast", "unicast"])
def test_shared_band_is_as_fast_as_slots(cast):
    """An exchange takes equally long in parallel parts of the band and in successive slots."""
    slots = plan(Radio(cast=cast, **ARQ), num_colours=6, max_degree=5)
    parts = plan(
        Radio(access="parallel", shared_bandwidth=True, cast=cast, **ARQ), num_colours=6, max_degree=5
    )
    assert us(parts.attempt_s) == us(slots.superframe_s)


@pytest.mark.parametrize("radio", [TDMA, Radio(access="parallel", cast="unicast")])
def test_unshared_band_is_not_divided(radio):
    assert plan(radio, max_degree=5).bandwidth_hz == 1e6


def test_shared_band_of_one_device():
    alone = plan(Radio(access="parallel", shared_bandwidth=True, cast="unicast"), num_colours=1, max_degree=0)
    assert alone.bandwidth_hz == 1e6


def test_slots_without_neighbours():
    access = plan(Radio(cast="unicast"), num_colours=1, max_degree=0)
    assert (access.num_slots, access.data_turns, access.ack_turns) == (1, 1, 1)


def test_ideal_channel_takes_no_time():
    access = plan(Radio(kind="ideal"))
    assert access.bandwidth_hz == inf
    assert (access.num_slots, access.superframe_s, access.attempt_s, access.data_turn_s) == (0, 0, 0, 0)
    assert access.data_start_s(1.5, 2, 0) == 1.5
    assert access.packets_airtime_s(1e9, "bpsk") == access.side_airtime_s(100) == 0


def test_analog_over_the_air():
    """150 for two values a symbol, then 480 + 32 each for two energies and the common scale."""
    access = plan(Radio(kind="analog"))
    assert (access.num_slots, access.data_turns, access.ack_turns) == (3, 1, 0)
    assert us(access.data_turn_s) == 150 + 3 * 512
    assert us(access.superframe_s) == 3 * 1686
    assert us(access.packet_s) == 8


def test_analog_orthogonal():
    """One turn per neighbour: symbols, energy and scale."""
    access = plan(Radio(kind="analog", analog=Analog(superposition="orthogonal")))
    assert access.data_turns == 2
    assert us(access.data_turn_s) == 150 + 2 * 512
    assert us(access.superframe_s) == 3 * 2 * 1174


def test_analog_energy_per_block():
    """Without a CRC a packet holds 16 values: 19 packets, or 4 blocks with 32 bits of energy each."""
    access = plan(Radio(kind="analog", coherence_packets=5))
    assert us(access.data_turn_s) == 150 + 3 * (480 + 128)


@pytest.mark.parametrize(
    ("coherence_packets", "blocks"), [(0, 1), (1, 19), (5, 4), (18, 2), (19, 1), (40, 1)]
)
def test_number_of_fading_blocks(coherence_packets, blocks):
    layout = Layout("float32", 300, 64, checked=False)
    assert num_blocks(Radio(kind="analog", coherence_packets=coherence_packets), layout) == blocks
