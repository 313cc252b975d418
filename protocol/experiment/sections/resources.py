"""Section `resources` of an experiment: the processes and GPUs on which devices are placed."""

from typing import Annotated, Literal

from pydantic import Discriminator, Field, Tag

from protocol.experiment.base.condition import When
from protocol.experiment.base.limits import MAX_DEVICES
from protocol.experiment.base.section import OrAuto, Section

FASTER_PRECISIONS = (
    'GPUs compute in reproducible float32; training.precision = "bfloat16" or "tf32" is faster'
)
STREAMS_PER_WORKER = 8
"""The devices of a worker that compute side by side on a GPU. CUDA's default allows no more streams."""
MAX_GRAPH_BYTES = 2**28
"""The largest size of a step's activations and gradients for which it gets a CUDA graph with `auto`. Each
stream keeps them in memory, and larger steps are bound by arithmetic instead of launches."""


def _list_or_word(value: object) -> str:
    return "list" if isinstance(value, list | tuple) else "word"


ONLY_LISTED_GPUS = "HEARSAY_ONLY_LISTED_GPUS"
"""This variable marks a container that has got the GPUs of a list in `resources.gpus`, counted from 0."""


class Resources(Section):
    """Placement of devices in processes, and of their models on GPUs."""

    gpus: Annotated[
        Annotated[Literal["auto", "all", "none"], Tag("word")]
        | Annotated[
            tuple[Annotated[int, Field(ge=0, le=1023)], ...],
            Field(min_length=1, max_length=1024),
            Tag("list"),
        ],
        Discriminator(_list_or_word),  # one error message, for a word or for a list, not for both
    ] = "auto"
    """GPUs that devices may use. `auto`: GPUs if all devices fit, unless the run is predicted to be shorter
    than their start. `all`: GPUs, with an error unless all devices fit, and a warning on a host without any.
    `none`: the CPU. A list, such as `[0, 1]`, requires the GPUs with these numbers."""
    devices_per_gpu: Annotated[int, Field(ge=0, le=4096), When("gpus != none")] = 0
    """Maximum devices per GPU. 0 allows as many as its memory holds."""
    cuda_graphs: Annotated[
        Literal["auto", "always", "never"], When("gpus != none", "training.loop != script")
    ] = "never"
    """Whether the built-in trainer replays the forward and backward pass on a GPU as a CUDA graph, which is
    faster and changes no result. `auto`: for small models that consist of built-in layers or torch's own,
    with a built-in task and optimiser. `always`: also for your own code, whose Python then runs only for the
    first two batches of each shape. Private runs take ordinary steps."""
    devices_per_process: OrAuto[Annotated[int, Field(ge=1, le=MAX_DEVICES)]] = 1
    """Number of devices that take turns in one worker process, where they share data and frozen weights.
    Results do not change. `auto`: one worker per core, but one to four per GPU, within the free memory; on
    clusters, 32 devices in each. If it is not set, workers are chosen by sweeps, with `data.clients`, for
    more than four devices per GPU with CUDA graphs, and if processes do not fit into the memory of the host
    or its GPUs."""

    @property
    def requests_gpus(self) -> bool:
        """Whether the user asks for GPUs, by `all` or a list."""
        return self.gpus not in ("auto", "none")
