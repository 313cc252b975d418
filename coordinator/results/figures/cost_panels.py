"""Panels of simulated time and energy: what a run would take on real devices."""

from collections.abc import Callable
from math import fsum

import numpy as np
from matplotlib.axes import Axes

from coordinator.results.figures.drawing import (
    COMPUTING,
    PALE,
    RECEIVING,
    SENDING,
    SLOT_WAIT,
    WAITING,
    dress,
    note_aside,
    stack_per_device,
)
from coordinator.results.history.energy_totals import by_device, by_link, has_extra_costs
from coordinator.results.history.history import History
from protocol.arrays import Floats

TIME_COLOURS = {
    "computing": COMPUTING,
    "slot wait": SLOT_WAIT,
    "sending": SENDING,
    "receiving, waiting": WAITING,
    "waiting": WAITING,
    "policy": PALE,
}
ENERGY_COLOURS = {
    "computing": COMPUTING,
    "sending": SENDING,
    "receiving": RECEIVING,
    "idling": WAITING,
    "policy": PALE,
}
MAX_NAMED_LINKS = 32


def cost_panels(run: History) -> dict[Callable[..., None], bool]:
    """Return the functions that draw simulated costs, each with whether the run has that cost."""
    keeps_time = run.started.clock != "wall"
    return {
        draw_simulated_time: keeps_time and any(device.air_s for device in run.devices),
        draw_energy: keeps_time and any(joules.total for joules in by_device(run.devices)),
        draw_energy_per_link: keeps_time and any(by_link(run.devices).values()),
    }


def draw_simulated_time(axes: Axes, run: History) -> None:
    """Draw how each device spent its simulated time: computing, sending, waiting for slots and for others."""
    dress(axes, "simulated time", "device", "simulated time [s]", aside="whole run")
    clocks = np.array([device.air_s for device in run.devices])
    spent = {
        "computing": np.array([device.compute_air_s for device in run.devices]),
        "slot wait": np.array([device.slot_wait_air_s for device in run.devices]),
        "sending": np.array([fsum(k.tx_air_s for k in device.links.values()) for device in run.devices]),
    }
    if has_extra_costs(run.devices):
        spent["policy"] = np.array([device.extra_air_s for device in run.devices])
    busy = sum(spent.values(), np.zeros(run.num_devices))
    # A device that sends on several links at once can be busy for longer than its clock has run.
    spent["waiting" if run.started.radio == "ideal" else "receiving, waiting"] = np.maximum(clocks - busy, 0)
    stack_per_device(axes, spent, TIME_COLOURS)


def draw_energy(axes: Axes, run: History) -> None:
    """Draw the energy of each device by use."""
    dress(axes, "energy", "device", "energy [J]", aside="whole run")
    joules = by_device(run.devices)
    layers: dict[str, Floats] = {
        "computing": np.array([j.compute for j in joules]),
        "sending": np.array([j.tx for j in joules]),
        "receiving": np.array([j.rx for j in joules]),
        "idling": np.array([j.idle for j in joules]),
    }
    if has_extra_costs(run.devices):
        layers["policy"] = np.array([j.extra for j in joules])
    total = sum(j.total for j in joules)
    note_aside(axes, f"whole run, {total:.4g} J in total", PALE)
    stack_per_device(axes, layers, ENERGY_COLOURS)


def draw_energy_per_link(axes: Axes, run: History) -> None:
    """Draw the energy that both ends of each link used on it, in descending order."""
    dress(axes, "energy per link", "link", "energy [J]", aside="sending and receiving, both ends")
    links = sorted(by_link(run.devices).items(), key=lambda item: -item[1])
    heights = [joules for _, joules in links]
    if len(links) <= MAX_NAMED_LINKS:
        ranks = np.arange(len(links))
        axes.bar(ranks, heights, color=PALE, width=0.8)
        axes.set_xticks(ranks, [f"{a}-{b}" for (a, b), _ in links], rotation=90)
    else:
        axes.stairs(heights, color=PALE, fill=True)
        axes.set_xlabel(f"{len(links):,} links in descending order", fontsize=9)
        axes.set_xticks([])
    axes.grid(visible=False, axis="x")
