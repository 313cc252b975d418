"""The agreement on data, in a roster without sockets."""

from dataclasses import replace
from itertools import permutations

import pytest
from pydantic import ValidationError

from coordinator.control.roster import RunPhase
from protocol.data.columns import ColumnCounts
from protocol.data.header import Header
from protocol.data.labels import LabelCounts
from protocol.data.schema import DataSummary, SampleForm
from protocol.errors import BadInput, FrameError
from protocol.wire.messages.base import pack
from protocol.wire.messages.from_coordinator import DataAgreed, Start, Stop
from protocol.wire.messages.from_device import DATA_READ, DataRead, HeaderRead, Hello, from_device
from protocol.wire.summary_pieces import in_pieces
from tests.support.builders import make_ready
from tests.support.rosters import roster, sent


def read(content, *, is_local=True):
    """Return the message about data whose fingerprint and one class are `content`."""
    labels = LabelCounts(num_samples=12, shape=(), values=((content, 6), ("all", 6)))
    summary = DataSummary(
        is_local=is_local,
        fingerprint=content,
        num_train=10,
        num_test=2,
        form=SampleForm(shape=(2,)),
        label_kind="classes",
        labels=labels,
    )
    return DataRead(summary=summary)


def ready(device, content):
    return make_ready(device).model_copy(update={"fingerprint": content})


def say(it, device, message=None):
    return it.receive(b"%d" % device, message or Hello(pid=device, host="h", rank=device), 0.0)


def joined(data=None):
    it = replace(roster(3), data_before=data)
    for device in range(3):
        say(it, device)
    return it


def running():
    it = joined()
    for device, content in enumerate("xyz"):
        say(it, device, read(content))
    for device, content in enumerate("xyz"):
        say(it, device, ready(device, content))
    assert it.phase is RunPhase.RUNNING
    return it


def test_all_get_the_schema_after_the_last_summary():
    it = joined()
    assert say(it, 2, read("z")) == say(it, 0, read("x")) == []
    answers = say(it, 1, read("y"))
    assert sent(answers) == [(b"%d" % device, DataAgreed) for device in range(3)]
    assert answers[0].message.encoding.labels.classes == ("all", "x", "y", "z")
    assert it.data.fingerprints == ("x", "y", "z")
    say(it, 1)  # restarted before the start
    assert say(it, 1, read("y")) == [answers[1]]


@pytest.mark.parametrize(
    ("messages", "error"),
    [
        ([read("x", is_local=False), ready(1, "x"), ready(2, "y")], "devices 0 and 2 have different data"),
        ([read("x"), read("y"), ready(2, "z")], "device 2 has shared data"),
    ],
)
def test_refusal_in_any_order(messages, error):
    for order in permutations(enumerate(messages)):
        it = joined()
        with pytest.raises(BadInput, match=error):
            [say(it, device, message) for device, message in order]


def test_a_header_after_the_agreement_is_compared_before_statistics_are_sent():
    it = joined()
    say(it, 0, read("x", is_local=False))
    assert len(say(it, 1, HeaderRead(header=Header(common_fingerprint="x")))) == 1
    with pytest.raises(BadInput, match="different data"):
        say(it, 2, HeaderRead(header=Header(common_fingerprint="y")))


def test_resume_keeps_the_schema_and_refuses_other_data():
    it = joined(running().data)
    assert sent(say(it, 1, read("y"))) == [(b"1", DataAgreed)]
    with pytest.raises(BadInput, match="data of device 2 have changed"):
        say(it, 2, read("y"))


def test_device_returns_only_with_its_data():
    it = running()
    say(it, 1)
    [answer] = say(it, 1, read("other"))
    assert answer.message == Stop(failure=it.notices[0].partition("; the run continues")[0], bad_input=True)
    assert (it.phase, it.of(1).active) == (RunPhase.RUNNING, False)
    say(it, 1)
    assert sent(say(it, 1, read("y"))) == [(b"1", DataAgreed)]
    assert (b"1", Start) in sent(say(it, 1, ready(1, "y")))


def test_summary_cannot_pass_for_a_message_with_costly_faults():
    assert pack(read("x")).startswith(DATA_READ)
    keys = b",".join(b'"%d":{}' % number for number in range(1000))
    with pytest.raises(FrameError) as refused:
        from_device(DATA_READ + b'"kind":"report","links":{%b},%b}' % (keys, keys))
    assert isinstance(refused.value.__cause__, ValidationError)
    assert refused.value.__cause__.error_count() == 2


def test_every_collection_of_a_summary_stops_at_its_first_fault():
    def collections(part):
        if isinstance(part, dict):
            if part.get("type") in ("list", "dict", "set") or "variadic_item_index" in part:
                yield part
            part = list(part.values())
        for inner in part if isinstance(part, list) else ():
            yield from collections(inner)

    found = list(collections(DataRead.__pydantic_core_schema__))
    assert len(found) >= 5
    assert [one for one in found if not one.get("fail_fast")] == []


def test_wide_table_arrives_in_pieces():
    columns = tuple(ColumnCounts(name=f"é{k}", kind="numbers", num_filled=1, total=k) for k in range(50))
    summary, it = read("x", is_local=False).summary.model_copy(update={"columns": columns}), joined()
    for piece in map(pack, in_pieces(summary, max_bytes=2000)):
        assert len(piece) <= 2000
        assert (it.data, it.of(0).has_summarised) == (None, False)
        say(it, 0, from_device(piece))
    assert it.of(0).has_summarised
    assert [column.fill for column in it.data.encoding.columns] == list(range(50))
    with pytest.raises(BadInput, match=r"data\.ignore"):
        in_pieces(summary, max_bytes=300)
