"""Section `graph` of an experiment: the topology."""

from math import sqrt
from typing import Annotated, Literal, get_args

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.custom_component import Options, OrCustom, is_custom
from protocol.experiment.base.section import Section

ChangingKind = Literal["in_range", "random_pairs", "exponential", "random_neighbours", "contacts"]
CHANGING_KINDS: tuple[str, ...] = get_args(ChangingKind)
ENDLESS_KINDS = ("in_range", "random_pairs", "exponential", "random_neighbours")
"""Those that also have edges for rounds after the last one of a run."""
DIRECTED_KINDS = ("exponential", "random_neighbours")
_REGULAR_KINDS = ("ring", "torus", "complete", "expander")

GraphKind = Literal[
    "ring",
    "torus",
    "complete",
    "star",
    "erdos_renyi",
    "watts_strogatz",
    "geometric",
    "expander",
    "edges",
    "trace",
]


class Graph(Section):
    """The communication graph (topology), and the positions of the devices; see `hearsay docs topology`."""

    kind: Annotated[
        OrCustom[Literal[GraphKind, ChangingKind]],
        When("aggregation.kind != server or aggregation.clusters != 1"),
    ] = "ring"
    """Topology. `geometric` links devices within `radius_m`, `edges` reads `file`, and `trace` follows
    `trace.links`. `in_range`, `random_pairs`, `exponential`, `random_neighbours` and `contacts` are
    time-varying: their links change in each round."""
    area_m: Annotated[
        float,
        Field(gt=0, allow_inf_nan=False),
        When("kind = geometric|in_range|custom or radio.snr = geometry"),
    ] = 100.0
    """Side of the square in which devices are placed at random."""
    radius_m: Annotated[float, Field(gt=0, allow_inf_nan=False), When("kind = geometric")] = 60.0
    """Maximum distance between neighbours."""
    probability: Annotated[float, Field(gt=0, le=1), When("kind = erdos_renyi|watts_strogatz")] = 0.3
    """Probability of each edge (`erdos_renyi`), or of rewiring each edge (`watts_strogatz`)."""
    degree: Annotated[int, Field(ge=2), When("kind = watts_strogatz|expander")] = 4
    """Number of neighbours per device."""
    rows: Annotated[int, Field(ge=0), When("kind = torus")] = 0
    """Number of rows. 0 makes the grid as square as possible."""
    file: Annotated[str, When("kind = edges")] = ""
    """File with the edge list. Each line has two device numbers, and with `weights = "given"` a weight; the
    file may then also be the mixing matrix."""
    weights: Annotated[
        Literal["metropolis", "max_degree", "uniform", "given"],
        When("aggregation.kind != server", f"kind != random_pairs|{'|'.join(DIRECTED_KINDS)}"),
    ] = "metropolis"
    """Weights of the mixing matrix. `metropolis`: 1 / (1 + the larger degree of the two devices).
    `max_degree`: 1 / (1 + the largest degree in the graph). `uniform`: 1 / (1 + the receiver's degree),
    the plain mean of a neighbourhood; unless the graph is regular, it does not preserve the mean over all
    devices. `given`: the edge weights of a custom graph or a file, which may be negative."""
    range_m: Annotated[float, Field(gt=0, le=1e9), When("kind = in_range")] = 40.0
    """Maximum distance between the neighbours of a round."""
    fanout: Annotated[int, Field(ge=1), When("kind = random_neighbours")] = 2
    """Number of receivers per device and round."""
    changes: Annotated[bool, When("kind = custom")] = False
    """Whether the function returns the edges of each round instead of a fixed graph."""
    directed: Annotated[bool, When("changes = true", also=(True, "kind = edges|custom"))] = False
    """Whether an edge (a, b) carries parameters only from a to b."""
    sleep_share: Annotated[float, Field(ge=0, lt=1), When("aggregation.kind != server")] = 0.0
    """Probability that a device sleeps in a round, neither training nor communicating."""
    sleep_rounds: Annotated[int, Field(ge=1, le=10_000_000), When("sleep_share != 0")] = 1
    """Rounds between two draws of the sleeping devices."""
    options: Options = ()
    """Options of a custom graph; a file has them beside `kind`."""

    @property
    def has_edges_by_round(self) -> bool:
        """Whether each round has edges of its own, also without sleep."""
        return self.kind in CHANGING_KINDS or (self.changes and is_custom(self.kind))

    @property
    def is_custom(self) -> bool:
        """Whether the edges are the user's, from a function or a file."""
        return self.kind == "edges" or is_custom(self.kind)

    @property
    def is_directed(self) -> bool:
        """Whether links may go one way."""
        return self.kind in DIRECTED_KINDS or (self.directed and self.is_custom)

    @property
    def is_regular(self) -> bool:
        """Whether all devices are known to have the same number of neighbours."""
        return self.kind in _REGULAR_KINDS and not self.sleep_share

    def torus_rows(self, num_devices: int) -> int:
        """Return the rows of a torus: `rows`, or for 0 the largest divisor up to sqrt(num_devices)."""
        return self.rows or max(d for d in range(1, int(sqrt(num_devices)) + 1) if num_devices % d == 0)
