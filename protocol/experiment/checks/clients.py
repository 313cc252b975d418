"""What `data.clients` needs, and what it rules out: its rows in the table of traits."""

from protocol.experiment.base.codec_specs import MEMORY_KINDS
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.base.trait import Reason, Trait
from protocol.experiment.checks.part import Part
from protocol.experiment.sections.attacks import STRENGTHS
from protocol.experiment.unchecked import UncheckedExperiment


def _can_sample_devices(experiment: UncheckedExperiment) -> bool:
    """Say whether `aggregation.participation` could take the place of `data.clients`."""
    needs_all = experiment.validation.is_on or experiment.overlap_steps
    return experiment.aggregation.kind == "server" and not needs_all


T = Trait
DEVICE_PER_CLIENT = "replace data.clients by a device per client and aggregation.participation"
_CLIENTS = "data.clients and rounds != 0"
_NEEDS = (T.STATELESS, T.COMMON_DATA, T.TRAINER, T.STORED_SAMPLES, T.ONE_SERVER, T.DRAWN_CLIENTS)
_BECAUSE = dict.fromkeys((T.SERVER, T.STORED_SAMPLES), Reason.NOT_IMPLEMENTED)
_WITH_STATE = {
    "aggregation.correction = scaffold": "none",
    "aggregation.method = custom": "mixing",
    f"codec.kind = {'|'.join(MEMORY_KINDS)}": "float32",
    "model.local": "",
    "privacy.epsilon": "",
    "privacy.noise_multiplier": "",
    "validation.fraction": "0",
    "budget.joules": "",
    "budget.seconds": "",
    "budget.run_joules": "",
    "budget.run_seconds": "",
    # With these, the work of a client reaches into another round.
    "aggregation.overlap_steps": "0",
    "aggregation.staleness_rounds": "0",
    "aggregation.round_deadline_air_s": "",
    "runtime.round_deadline_wall_s": "",
}
"""The settings with which a client keeps something between its rounds, each with its `Part.instead`."""
CLIENT_PARTS = (
    Part(_CLIENTS, needs=(T.SERVER, T.ONLY_SAMPLING), because=_BECAUSE),
    Part(_CLIENTS, needs=_NEEDS, because=_BECAUSE, only=_can_sample_devices, remedy=DEVICE_PER_CLIENT),
    Part(_CLIENTS, needs=_NEEDS, because=_BECAUSE, only=lambda e: not _can_sample_devices(e)),
    *(Part(when, instead, breaks=(T.STATELESS,)) for when, instead in _WITH_STATE.items()),
    Part(f"attack.kind = {'|'.join(STRENGTHS)}|label_flip", breaks=(T.STATELESS,), remedy="leave out attack"),
    Part(
        "aggregation.participation",
        breaks=(T.ONLY_SAMPLING,),
        remedy="leave out aggregation.participation, and set devices to the number of clients in a round",
    ),
    Part(
        "data.file",
        breaks=(T.COMMON_DATA,),
        only=lambda e: is_per_device(e.data.file),
        remedy="use one data.file with data.partition = groups",
    ),
)
