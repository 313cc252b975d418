"""A plan: an experiment, how its devices are started, and the faults that it meets."""

from dataclasses import dataclass, field
from math import inf

from protocol.experiment.files.resolve import parse

COORDINATOR, ALL = "coordinator", "all"
LIVENESS_S = 2.0
SMALL = {
    "devices": 3,
    "rounds": 10,
    "graph": {"kind": "ring"},
    "radio": {"kind": "ideal"},
    "data": {"kind": "synthetic", "num_samples": 150, "num_features": 40, "num_classes": 3},
    "model": {"kind": "mlp", "hidden": []},
    "training": {"local_steps": 1, "evaluate_every": 0},
    "runtime": {"liveness_wall_s": LIVENESS_S, "join_wall_s": 40, "outage_wall_s": 10, "checkpoint_every": 4},
}
NO_EFFECT = {"kind": "mute", "devices": [0], "neighbours": [0], "round": 0}
"""A `[[fault]]` that hits no frame. With it, a run on one host continues after the loss of a device."""


@dataclass(frozen=True)
class Fault:
    """A fault that begins `delay_s` after a device has begun a round, or after the launch for round -1.

    kill, terminate, power_off: of a process; after `lasts_s` it starts again, unless it has a launcher.
    pause, full_disk: of a process, or its host. late: a site starts only now.
    partition: between the target and the `others`; by default all.
    proxy_error: connections to the target end, and new ones get a foreign answer. wrong_mtu: large messages
    from and to it are lost. damage: its newest checkpoint becomes empty. copy: another host joins with its
    invitation and another model. typo: before the plan's run, the coordinator has one with a missing file.
    """

    kind: str
    target: int | str
    """A device, COORDINATOR or ALL."""
    round: int
    lasts_s: float = inf
    delay_s: float = 0.0
    others: tuple[int | str, ...] = ()


@dataclass(frozen=True)
class Plan:
    """Its `repr` is the code that creates it."""

    mode: str
    """local: `hearsay run` starts the devices. sites: they run `hearsay join`. scripts: sites that call
    `hearsay.join`. standalone, standalone_scripts: both kinds of sites without a coordinator."""
    faults: tuple[Fault, ...] = ()
    settings: dict = field(default_factory=dict)
    """Merged into the sections of SMALL."""
    step_s: float = 0.5
    """Mean duration of the local steps of a round."""
    seed: int = 0
    has_calls: bool = False
    """Whether scripts make collective calls after every other round."""
    slow_s: dict[int, float] = field(default_factory=dict)
    """For some devices: their own mean in place of `step_s`. They send heartbeats meanwhile."""
    is_interruption: bool = False
    """Whether the invariants of interruptions.py apply; they allow for no damaged files or full disks."""
    goes_back: bool = False
    """Whether a local run with the virtual clock stays a plain simulation, in which a loss takes all devices
    back to their checkpoints. Otherwise it gets the fault NO_EFFECT, and recovers as sites do."""

    @property
    def has_scripts(self):
        return self.mode.endswith("scripts")

    @property
    def is_traced(self):
        """Whether tracers show exactly what was mixed; a lossy codec or a policy's bits add noise to them."""
        if self.settings.get("aggregation", {}).get("overlap_steps"):  # its steps use an older model
            return False
        return "kind" not in self.settings.get("codec", {}) and "policy" not in self.settings

    def experiment(self):
        settings = merged(SMALL, self.settings)
        is_simulation = self.mode == "local" and "clock" not in settings["runtime"]
        if is_simulation and self.faults and not self.goes_back:
            settings.setdefault("fault", [NO_EFFECT])
        return parse(settings, source="the plan")


def merged(settings, changes):
    return settings | {k: settings.get(k, {}) | v if isinstance(v, dict) else v for k, v in changes.items()}
