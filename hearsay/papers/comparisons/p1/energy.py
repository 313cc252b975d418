"""P1: energy of averaging all models once, by each kind of aggregation, from the energy ledgers of runs."""

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import product
from math import ceil, log
from pathlib import Path
from typing import NamedTuple

import hearsay
from hearsay.papers.comparison import Arm, Comparison, Measured, Quantity, Run, Shown, Table, total_j, written
from hearsay.papers.comparisons.links import mixing_weights
from hearsay.papers.curves import bars, dress, panels
from hearsay.papers.verdicts import Case, judge
from hearsay.settings import Settings
from protocol.theory.gossip.contraction import contraction

MESH, ALL, GOSSIP, SPANNING, TREE, RING, AUTO = (
    "full mesh",
    "all broadcast",
    "gossip with near neighbours",
    "spanning tree",
    "minimum-energy tree",
    "ring",
    "auto",
)
CONSENSUS_ERROR = 0.01
"""Share of the squared distance from consensus at which gossip has averaged."""
REPEATED = f"{GOSSIP}, to {100 * CONSENSUS_ERROR:g} %"
RADIUS_M = 350
"""Largest distance of neighbours in gossip."""
ARMS: Mapping[str, Settings] = {
    MESH: {"aggregation.kind": "gossip", "radio.cast": "unicast"},
    ALL: {"aggregation.kind": "gossip", "radio.cast": "broadcast"},
    GOSSIP: {
        "aggregation.kind": "gossip",
        "radio.cast": "broadcast",
        "graph.kind": "geometric",
        "graph.radius_m": RADIUS_M,
    },
    # More chunks would save time and send more headers.
    SPANNING: {"aggregation.kind": "tree", "aggregation.chunks": 1, "radio.cast": "unicast"},
    TREE: {"aggregation.kind": "tree", "aggregation.chunks": 1, "radio.cast": "broadcast"},
    RING: {"aggregation.kind": "ring", "radio.cast": "unicast"},
    AUTO: {"aggregation.kind": "auto", "aggregation.chunks": 1, "radio.cast": "broadcast"},
}
TREE_SHARE = 0.9
"""Share of the spanning tree's radiated energy that the minimum-energy tree may need."""
AUTO_EXCESS = 1.02
"""Total energy that `auto` may need, relative to the cheapest kind."""


class Assumptions(NamedTuple):
    """The channel and the costs under which aggregations are compared, with their description on the page."""

    title: str
    text: str
    settings: Settings


ALL_COSTS = Assumptions(
    "all costs",
    "Links have adaptive rates and retransmissions, but no fading. The energy ledgers of the runs give the "
    "radiated energy, with headers, acknowledgements and retransmissions, and the total energy, with "
    "receiving and waiting.",
    {},
)
_PAPER_TEXT = (
    "With the radio profile `paper`, each link sends at the Shannon rate of its current SNR. Headers, "
    "receiving and waiting are free, so the total energy is the radiated energy."
)
# A retransmission would meet the same fade as the packet that was lost.
_PAPER_SETTINGS: Settings = {"radio.profile": "paper", "radio.arq": "none"}
STABLE = Assumptions(
    "transmit energy at stable SNRs",
    f"{_PAPER_TEXT} There is no fading, so trees and ring are planned for the true SNRs. By a public "
    "summary, the paper uses the spanning tree on such a channel.",
    {**_PAPER_SETTINGS, "radio.fading": "none"},
)
UNSTABLE = Assumptions(
    "transmit energy at unstable SNRs",
    f"{_PAPER_TEXT} Each link has a new Rayleigh fade in each round, so trees and ring are planned for the "
    "mean SNRs. By a public summary, the paper uses the ring on such a channel.",
    {**_PAPER_SETTINGS, "radio.fading": "rayleigh"},
)


def aggregation_energy(
    file: Path,
    settings: Settings | None = None,
    *,
    seeds: Sequence[int],
    name: str = "energy",
    assumptions: Assumptions = ALL_COSTS,
) -> Comparison:
    """Compare the energy of all ways to average; every seed is another random placement of devices."""
    settings = {**assumptions.settings, **(settings or {})}
    base = hearsay.load_experiment(file, settings)
    return Comparison(
        name=name,
        title=f"Energy of one aggregation: {base.devices} devices in {base.graph.area_m:g} m, "
        f"{assumptions.title}",
        text=f"{base.devices} devices have random positions in a square of {base.graph.area_m:g} m, and all "
        "links may be used. They average once with each kind of aggregation, over the same links. "
        f"{assumptions.text} "
        "Full mesh and all broadcast are gossip on the complete graph, by unicast and by broadcast. "
        f"Gossip with the neighbours within {RADIUS_M} m averages only approximately; it takes several "
        f"gossip steps to reduce the squared distance from consensus to {100 * CONSENSUS_ERROR:g} %. In the "
        "minimum-energy tree a parent sends to all its children at once; the spanning tree uses only "
        "unicast. `auto` chooses tree, ring or broadcast by total energy.",
        file=file,
        arms=tuple(Arm(arm, {**settings, **changes}) for arm, changes in ARMS.items()),
        seeds=tuple(seeds),
        show=_show,
    )


def _show(measured: Measured) -> Shown:
    shares = {arm: hearsay.estimate([100 * r for r in measured.ratios(arm, MESH, _tx_j)]) for arm in ARMS}
    nearly = measured.paired(GOSSIP, MESH, partial(_of_average, _tx_j), lambda a, b: 100 * a / b)
    drawn: dict[str, hearsay.Estimate | None] = dict(shares)
    drawn[REPEATED] = hearsay.estimate(nearly)
    drawn = {label: drawn[label] for label in sorted(drawn, key=lambda label: -_mean(drawn[label]))}
    figure, [left, right] = panels(2)
    dress(left, "radiated energy", "% of full mesh, mean and 95 % interval over placements", "")
    dress(right, "total energy", "J of all devices, with any cost of receiving and waiting", "")
    bars(left, list(drawn), list(drawn.values()))
    left.set_xscale("log")
    left.set_xlim(1, 200)
    left.set_xticks([1, 2, 5, 10, 20, 50, 100], ["1", "2", "5", "10", "20", "50", "100"])
    bars(right, list(drawn), [hearsay.estimate(_joules(measured, label, total_j)) for label in drawn])
    num_devices = measured.runs[0].experiment.devices
    return Shown(
        figure=figure,
        caption="From the energy ledgers of runs; the left axis is logarithmic. One gossip step does not "
        "average exactly. The bar of gossip to 1 % is the energy of one gossip step times the number of "
        "steps that theory requires.",
        table=_table(measured, drawn),
        verdicts=(
            judge(
                "A frame along the spanning tree radiates less energy than one of the full mesh",
                [
                    Case(
                        "ratio",
                        [share * num_devices / 2 for share in measured.ratios(SPANNING, MESH, _tx_j)],
                        high=1.0,
                    )
                ],
            ),
            judge(
                f"The minimum-energy tree radiates less than {TREE_SHARE:g} of the spanning tree's energy",
                [Case("", measured.ratios(TREE, SPANNING, _tx_j), high=TREE_SHARE)],
            ),
            judge(
                "The spanning tree radiates no more energy than the ring",
                [Case("", measured.ratios(SPANNING, RING, _tx_j), high=1.0)],
            ),
            *(
                judge(
                    f"The {kind} needs less total energy for an average than {other}",
                    [Case("ratio", measured.ratios(kind, other, partial(_of_average, total_j)), high=1.0)],
                )
                for kind, other in product((SPANNING, TREE, RING), (MESH, ALL, GOSSIP))
            ),
            judge(
                "`auto` needs no more total energy than the cheapest of tree, ring and broadcast, within 2 %",
                [Case("ratio", _over_cheapest(measured), high=AUTO_EXCESS)],
            ),
            judge(
                "The energy radiated by trees and ring is as the coordinator predicted, within 10 %",
                [
                    Case(f"{arm}, measured / predicted", measured.values(arm, _over_predicted), 0.9, 1.1)
                    for arm in (SPANNING, TREE, RING)
                ],
            ),
        ),
        notes=(
            f"A tree saves energy over a full mesh mostly because it sends {2 * (num_devices - 1)} frames "
            f"instead of {num_devices * (num_devices - 1)}. The first claim is about the rest, the choice of "
            "links. If waiting costs energy, the lowest radiated energy is not always the lowest total "
            "energy, since the devices of a tree wait for each other.",
        ),
    )


def _table(measured: Measured, drawn: dict[str, hearsay.Estimate | None]) -> Table:
    return Table(
        head=(
            "kind",
            "radiated [mJ]",
            "% of full mesh",
            "total [mJ]",
            "measured / predicted",
            "simulated time [s]",
            "placements",
        ),
        rows=[
            (
                label,
                written(hearsay.estimate([1000 * j for j in _joules(measured, label, _tx_j)])),
                written(share),
                written(hearsay.estimate([1000 * j for j in _joules(measured, label, total_j)])),
                written(measured.estimate(label, _over_predicted)),
                written(measured.estimate(label, lambda run: run.summary.air_s)),
                f"{len(measured.of(label))}" if label in ARMS else "computed",
            )
            for label, share in drawn.items()
        ],
    )


def _joules(measured: Measured, label: str, energy_j: Quantity) -> list[float]:
    if label == REPEATED:
        return measured.values(GOSSIP, partial(_of_average, energy_j))
    return measured.values(label, energy_j)


def _tx_j(run: Run) -> float | None:
    return run.summary.joules_tx


def _over_cheapest(measured: Measured) -> list[float]:
    """Return the energy of `auto` over that of the cheapest kind that it chooses from, for each seed."""
    others = [measured.of(arm) for arm in (TREE, RING, ALL)]
    found = []
    for seed, run in measured.of(AUTO).items():
        spent = [runs[seed].summary.joules for runs in others if seed in runs]
        if run.summary.joules is not None and len(spent) == len(others):
            found.append(run.summary.joules / min(joules for joules in spent if joules is not None))
    return found


def _of_average(energy_j: Quantity, run: Run) -> float | None:
    """Return an energy of a run, for sparse gossip until the squared distance is at CONSENSUS_ERROR."""
    joules = energy_j(run)
    if joules is None or run.arm != GOSSIP:
        return joules
    rho = contraction(mixing_weights(run), 1.0)
    return joules * (ceil(log(CONSENSUS_ERROR) / log(rho)) if 0 < rho < 1 else 1)


def _over_predicted(run: Run) -> float | None:
    """Return the radiated energy divided by that predicted by the schedule; None without a schedule."""
    planned = run.history.scheduled
    if not planned or run.summary.joules_tx is None or not planned[0].tx_joules:
        return None
    return run.summary.joules_tx / (planned[0].tx_joules * run.summary.rounds)


def _mean(found: hearsay.Estimate | None) -> float:
    return 0.0 if found is None else found.mean
