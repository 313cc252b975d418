"""The decisions of devices without a coordinator, with presences that pass at once and a simulated clock."""

from itertools import count, permutations

import networkx as nx
import pytest

from hearsay.standalone.neighbourhood import DIFFERENCE_WALL_S, Neighbourhood
from protocol.errors import BadInput, FrameError
from protocol.experiment.experiment import Experiment
from protocol.wire.messages.base import Working, pack
from protocol.wire.messages.from_coordinator import DeviceDied, DeviceReturned, Neighbour, ResetCorrections
from protocol.wire.messages.from_device import Ready, Score
from protocol.wire.presence import Introduction, Starter, read_presence

READY = Ready(
    address="",
    schema_hash="a",
    num_parameters=9,
    num_exchanged=9,
    payload_bytes=9,
    num_samples=5,
    score=Score(),
)
LINK = {"incarnation": 0, "address": "", "weight": 0.3, "slot": 0, "turn": 0, "position_m": (0, 0)}


class Line:
    """Devices in a line, so that the ends know of each other only through those between them."""

    def __init__(self, devices=4, start_devices=0, loop="built_in"):
        self.experiment = Experiment.model_validate(
            {
                "devices": devices,
                "graph": {"kind": "complete"},
                "aggregation": {"correction": "exact_diffusion"},
                "runtime": {"start_devices": start_devices},
                "training": {"loop": loop},
            }
        )
        self.states, self.now_s, self.cut, self._processes = {}, 0.0, set(), count(1)

    def start(self, device, *, saved_rounds=0, version="1", settings=None, settles=True, **ready):
        process = next(self._processes)
        neighbours = {device - 1, device + 1} & {*range(self.experiment.devices)}
        self.states[device] = state = Neighbourhood(
            experiment=self.experiment,
            device=device,
            version=version,
            own=Starter(process=process, num_samples=10 + device, saved_rounds=saved_rounds),
            introduction=Introduction(
                incarnation=process,
                ready=READY.model_copy(update={"address": f"tcp://host:{process}", **ready}),
                settings=settings or {"seed": "1"},
            ),
            graph=nx.path_graph(self.experiment.devices),
            links={n: Neighbour(device=n, mean_snr_db=9, mean_snr_there_db=9, **LINK) for n in neighbours},
        )
        if settles:
            self.settle()
        return state

    def kill(self, device):
        for neighbour in self.states.pop(device).links.keys() & self.states.keys():
            self.states[neighbour].lose(device, "has closed its connections")
        self.settle()

    def deliver(self, sender, receiver):
        data = pack(self.states[sender].presence_for(receiver, self.now_s))
        state = self.states[receiver]
        state.receive(sender, read_presence(data, state.version), self.now_s)
        state.advance(self.now_s)

    def settle(self, wall_s=0.0):
        self.now_s += wall_s
        for _ in range(8):
            for device, state in self.states.items():
                for other in sorted(state.links.keys() & self.states.keys()):
                    if {device, other} != self.cut:
                        self.deliver(device, other)
        for state in self.states.values():
            state.advance(self.now_s)

    def running(self):
        for device in range(self.experiment.devices):
            self.start(device)
        return self

    def take_news(self, device):
        news, self.states[device].news = self.states[device].news, []
        return news


@pytest.mark.parametrize("order", list(permutations(range(4)))[::5])
def test_all_begin_together_whichever_comes_last(order):
    line = Line()
    for device in order:
        assert not any(state.beginning for state in line.states.values())
        line.start(device)
    for device, state in line.states.items():
        beginning = state.beginning
        assert (beginning.joins, beginning.rounds, line.take_news(device)) == (False, 0, [])
        assert {d: one.num_samples for d, one in beginning.starters.items()} == {0: 10, 1: 11, 2: 12, 3: 13}
        for neighbour in beginning.neighbours:
            assert neighbour.address == line.states[neighbour.device].introduction.ready.address


def test_no_device_begins_while_one_that_was_ready_is_dead_or_cut_off():
    line = Line(5)
    for device in range(4):
        line.start(device)
    line.cut = {0, 1}
    line.settle(61)
    line.start(4)
    assert not any(state.beginning for state in line.states.values())
    line.cut = set()
    line.settle()
    assert [state.beginning.joins for state in line.states.values()] == [False] * 5


def test_a_wait_names_what_is_missing():
    line = Line()
    assert line.start(0).describe_wait() == "a connection to device 1"
    line.start(1)
    line.start(2)
    assert line.states[0].describe_wait() == "devices 2, 3 to be ready"
    assert Line(start_devices=3).start(0).describe_wait() == "2 of devices 1, 2, 3 to be ready"


@pytest.mark.parametrize("device", range(4))
def test_a_death_resets_all_corrections_and_a_return_has_one_donor(device):
    line = Line().running()
    old, neighbours = line.states[device].introduction.incarnation, sorted(line.states[device].links)
    line.kill(device)
    for other in line.states:
        deaths = [DeviceDied(device=device, incarnation=old)] * (other in neighbours)
        assert line.take_news(other) == [*deaths, ResetCorrections(correction_epoch=1)]
    new = line.start(device)
    assert new.beginning.joins
    assert new.epoch == 1
    returns = [one for other in neighbours for one in line.take_news(other)]
    assert {one.neighbour.address for one in returns} == {new.introduction.ready.address}
    assert [one.needs_parameters for one in returns].count(True) == 1


def test_another_donor_steps_in():
    line = Line().running()
    line.kill(1)
    line.start(1)
    assert not any(isinstance(one, DeviceReturned) and one.needs_parameters for one in line.take_news(2))
    line.kill(0)
    assert any(isinstance(one, DeviceReturned) and one.needs_parameters for one in line.take_news(2))


def test_a_quick_restart_is_a_death_and_a_return_and_the_old_process_ends():
    line = Line(2).running()
    old = line.states[1]
    line.start(1)
    assert [type(one) for one in line.take_news(0)][:3] == [DeviceDied, ResetCorrections, DeviceReturned]
    line.states[1] = old
    line.settle()
    assert line.take_news(0) == []
    assert "newer process" in str(old.failure)


def test_a_silent_neighbour_is_given_up_and_taken_back():
    line = Line(2).running()
    line.cut = {0, 1}
    line.settle(59)
    assert line.take_news(0) == []
    line.settle(2)
    assert isinstance(line.take_news(0)[0], DeviceDied)
    line.cut = set()
    line.settle()
    news = line.take_news(0)
    [returned] = [one for one in news if isinstance(one, DeviceReturned)]
    assert (returned.neighbour.device, returned.needs_parameters) == (1, False)
    assert news[-1].correction_epoch == line.states[1].epoch > 1


def test_a_late_device_joins_a_run_that_began_without_it():
    line = Line(3, start_devices=2)
    line.start(1)
    assert not line.start(2).beginning.joins
    assert line.take_news(1) == [DeviceDied(device=0, incarnation=0)]
    assert line.start(0).beginning.joins


def test_a_neighbour_that_was_counted_in_but_joins_is_not_awaited_in_the_first_round():
    line = Line(start_devices=2)
    for device in (3, 2, 1, 0):
        line.start(device, settles=device > 1)
    for sender, receiver in ((0, 1), (1, 0), (1, 2), (2, 1)):
        line.deliver(sender, receiver)
    assert [line.states[device].beginning.joins for device in (0, 1)] == [False, True]
    line.settle()
    assert [type(one) for one in line.take_news(0)] == [DeviceDied, DeviceReturned]


def test_a_script_asks_for_the_first_model_of_a_neighbour_that_began_without_it():
    line = Line(3, start_devices=2, loop="script")
    for device in range(3):
        line.start(device, settles=False)
    for sender, receiver in ((2, 1), (1, 2), (1, 2), (0, 1), (1, 0), (0, 1)):
        line.deliver(sender, receiver)
    assert [set(line.states[device].beginning.starters) for device in (1, 2)] == [{0, 1}, {1, 2}]
    line.settle()
    assert [one.needs_parameters for one in line.take_news(1) if isinstance(one, DeviceReturned)][-1]
    line.states[2].enter("running")  # its first report
    line.settle()
    assert not line.states[2].presence_for(1, 0.0).needs_parameters


def test_after_all_have_died_those_with_the_newest_checkpoint_continue():
    line = Line()
    for device, saved_rounds in enumerate((8, 16, 16, 0)):
        line.start(device, saved_rounds=saved_rounds)
    beginnings = [line.states[device].beginning for device in range(4)]
    assert [(one.joins, one.rounds) for one in beginnings] == [
        (True, 16),
        (False, 16),
        (False, 16),
        (True, 16),
    ]


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ({"version": "2"}, "hearsay 2 (here 1)"),
        ({"settings": {"seed": "7\x1b"}}, "seed = 7? (here 1)"),
        ({"num_parameters": 1200}, "1,200 parameters (here 9)"),
        ({"schema_hash": "b"}, "different names, shapes"),
        ({"fingerprint": "b"}, "different data"),
        ({"address": "tcp://no port"}, "different kind of address"),
    ],
)
def test_a_difference_is_named_and_ends_no_run(change, named):
    line = Line(2)
    first, other = line.start(0), line.start(1, **change)
    line.settle(DIFFERENCE_WALL_S + 1)
    assert named in str(first.failure)
    assert isinstance(other.failure, BadInput)

    line = Line(2).running()
    line.kill(1)
    other = line.start(1, **change)
    line.settle(DIFFERENCE_WALL_S + 1)
    assert (line.states[0].failure, other.beginning) == (None, None)
    assert [named in notice for notice in line.states[0].notices].count(True) == 1
    assert isinstance(other.failure, BadInput)


def test_a_revoked_device_is_neither_awaited_nor_admitted():
    line = Line(4)  # no path is left to device 3
    for device in (0, 1):
        line.start(device).revoke([2])
    line.settle()
    assert line.states[0].beginning
    assert line.start(2).beginning is None
    line.states[1].revoke([0])
    line.settle()
    assert [one.device for one in line.take_news(1) if isinstance(one, DeviceDied | DeviceReturned)] == [2, 0]


def test_the_heartbeat_of_a_slow_device_reaches_each_other_one_once():
    line = Line().running()
    line.states[0].note_work(0, 5, 7, line.now_s)
    line.settle()
    assert [line.take_news(device) for device in range(4)] == [[], *[[Working(round=7)]] * 3]


def test_a_device_stays_until_its_neighbours_are_done_and_their_end_is_no_fault():
    line = Line(3).running()
    for device in (0, 1):
        line.states[device].enter("done")
        line.settle()
    assert [line.states[device].is_needed for device in (0, 1)] == [False, True]
    line.kill(0)
    assert line.states[2].epoch == 0
    assert line.states[1].finished == {0}
    assert isinstance(line.start(0).failure, BadInput)


@pytest.mark.parametrize("data", [b"", b"{}", b'{"version": "1"}', b'{"version": "\\u001b"}'])
def test_a_malformed_presence_is_refused(data):
    with pytest.raises(FrameError):
        read_presence(data, "1")
