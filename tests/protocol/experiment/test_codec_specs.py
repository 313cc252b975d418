"""The table of codecs agrees with the wire format and with the layout classes."""

import pytest

from protocol.experiment.base.codec_specs import CODEC_SPECS, CUSTOM_CODEC
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.aggregation import Codec
from protocol.link.channel import frame_layout
from protocol.wire.codecs.differences import DifferenceLayout


def test_header_numbers_are_unique_and_those_of_earlier_releases():
    released = ("float32", "float16", "int8", "custom", "fp8", "rotated", "top_k", "random_k", "sparse_signs")
    specs = {**CODEC_SPECS, "custom": CUSTOM_CODEC}
    assert [specs[kind].number for kind in released] == list(range(1, 10))
    assert len({spec.number for spec in specs.values()}) == len(specs)


@pytest.mark.parametrize("kind", CODEC_SPECS)
def test_a_row_agrees_with_its_layout(kind):
    codec = Codec(kind=kind, bits=4, share=0.5)
    spec = codec.spec
    layout = frame_layout(Experiment().model_copy(update={"codec": codec}), 1000)
    assert isinstance(layout, DifferenceLayout) == codec.has_memory
    assert (layout.num_operations(1) > 0) == codec.compresses
    for name in spec.settings:
        assert getattr(layout, name) == getattr(codec, name)
    if spec.sends == "values":
        assert 8 * layout.body_bytes == 1000 * spec.bits
    if spec.sends == "differences":
        assert min(spec.state_vectors) >= 2  # a memory and a proposal
