"""Hearsay's side of the comparison with ns-3; `python -m tests.support.ns3` prints both side by side."""

import json
import sys
from itertools import permutations
from pathlib import Path

import numpy as np

from protocol.experiment.files.overrides import with_overrides
from protocol.link.access.contention import Attempt
from protocol.link.access.medium_access import Access, plan_access
from protocol.link.access.power_medium import medium_of
from protocol.link.channel import frame_layout
from protocol.link.received_power import Measurements, ReceivedPower
from protocol.radio.link_budget import packet_loss_probability
from protocol.radio.replay import Replay

SETTINGS = {
    "wifi": ("radio.tx_power_dbm=16.0206", "radio.contention.max_repeats=6"),
    "ieee802154": ("radio.noise_figure_db=4", "codec.packet_bytes=116"),
}
"""Where the defaults of ns-3 differ from the profiles."""


_RECORD = json.loads(Path(__file__).with_name("ns3.json").read_text())
CASES = {
    "{radio} {layout} {graph} {cast}".format(**case): case
    | {"places_m": _RECORD["places_m"]["{radio} {layout}".format(**case)]}
    for case in _RECORD["cases"]
}


def settings_of(case):
    """Return the settings that equal those of ns-3, apart from graph and positions."""
    radio = ("access=csma", "sensing=power", "fading=none", "symmetric=false", "reference_loss_db=46.6777")
    radio += (f"profile={case['radio']}", f"cast={case['cast']}")
    own = [one for one in SETTINGS[case["radio"]] if case["cast"] == "unicast" or "repeats" not in one]
    return [*(f"radio.{one}" for one in radio), *own]


class _WithoutHeaders(Access):
    """ns-3 sends only the packets of a frame."""

    def side_airtime_s(self, bits):
        return 0.0


def exchange(case, num_draws=10):
    """Return the mean time, airtime and loss of an exchange, from the medium that devices and plans use."""
    places_m = case["places_m"]
    n, num_packets = len(places_m), case["packets"]
    settings = [*settings_of(case), f"devices={n}", "trace.positions=unread.csv"]
    experiment = with_overrides({}, settings, source="ns-3")
    layout = frame_layout(experiment, 10_000)
    access = _WithoutHeaders(**vars(plan_access(experiment, layout, num_colours=1, max_degree=1)))
    replay = Replay.of_tracks([(np.array([0]), np.array([place_m])) for place_m in places_m])
    power = ReceivedPower(experiment, access, layout.max_packet_bits, Measurements(replay, (), ()))
    steps = {"line": (1,), "ring": (1, n - 1), "complete": range(n)}[case["graph"]]
    links = [(a, b) for a, b in permutations(range(n), 2) if abs(a - b) in steps]
    radio, snrs = experiment.radio, power.mean_snrs(0, range(n))
    noise = packet_loss_probability(radio, radio.modulation, snrs, layout.max_packet_bits)
    medium, found = medium_of(experiment, access, links, power), []
    for round_ in range(num_draws):
        passages = {link: medium.passage(Attempt(round_, 0, 0, num_packets), *link) for link in links}
        frames = passages if case["cast"] == "unicast" else {a: one for (a, _), one in passages.items()}
        airtime_s = sum(
            one.sending_s(num_packets * access.packet_s, 0.0) + one.acks_s for one in frames.values()
        )
        arrived = np.mean(
            [
                one.clear * (1 - noise[link]) if one.intact is None else one.intact
                for link, one in passages.items()
            ]
        )
        found.append((max(one.took_s for one in frames.values()), airtime_s, 1 - arrived))
    return np.mean(found, axis=0)


def table_row(name, found):
    """Return a case as a row of a Markdown table, with the figures of ns-3 in brackets."""
    (time_s, airtime_s, loss), mark = CASES[name]["mean"], " †" * CASES[name]["held_out"]
    return (
        f"| {name}{mark} | {CASES[name]['packets']} | {found[0]:.3f} ({time_s:.3f}) "
        f"| {found[1]:.3f} ({airtime_s:.3f}) | {100 * found[2]:.1f} ({100 * loss:.1f}) |"
    )


if __name__ == "__main__":
    sys.stdout.writelines(f"{table_row(name, exchange(case))}\n" for name, case in CASES.items())
