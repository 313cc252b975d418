"""The way of a device's warnings into the summary."""

from greenlet import greenlet

from coordinator.results.history.device_warnings import MAX_LINES, DeviceWarnings
from coordinator.results.history.history import history
from coordinator.results.log.events import parse_event
from coordinator.results.log.thinning import thin
from protocol.host.notes import take_warnings, warn
from protocol.wire.messages.base import pack
from tests.support.builders import make_report
from tests.support.logs import STARTED


def test_equal_warnings_are_listed_once_and_survive_thinning():
    said = {(2, 1): ("a",), (0, 3): ("a", "b\x1b[2J")}
    reports = [make_report(d, k, warnings=said.get((d, k), ())) for k in range(20) for d in range(3)]
    lines = list(thin(lambda: map(pack, [STARTED, *reports]), 10, 20))
    assert len(lines) < 20
    run = history([*map(parse_event, lines)])
    assert run.device_warnings.lines() == ["devices 0, 2: a", "device 0: b [2J"]


def test_many_devices_give_few_and_short_lines():
    warnings = DeviceWarnings()
    for device in range(10_000):
        warnings.add(device, ["common", f"own {device}"])
    assert warnings.lines()[0] == "devices 0, 1, 2, 3, 4, 5, 6, 7 and 9,992 more: common"
    assert len(warnings) == MAX_LINES + 1


def test_each_device_of_a_worker_reports_its_own_warnings_in_valid_messages():
    def device():
        for number in range(15):
            warn(f"{number} \udcff" * 1000)
        assert greenlet(take_warnings).switch() == ()
        return [len(make_report(warnings=take_warnings()).warnings) for _ in range(3)]

    assert greenlet(device).switch() == [12, 3, 0]
