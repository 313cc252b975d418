"""Custom components of a device: where it loads them from, and a trial of those that average."""

from pathlib import Path

from node.aggregation.correction import create_corrector
from node.aggregation.methods.custom import CustomMethod
from node.host.run_folder import sees_run_folder
from node.host.turns import once
from node.learning.global_state.seeded import creating
from node.radio.custom_channel import CustomChannel
from node.radio.transceivers import transceiver_of
from protocol.components.loader import check_options
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, device_parts, options_of
from protocol.experiment.files.toml_file import with_parts_in
from protocol.experiment.workers import with_worker_size, worker_size
from protocol.policy.decider import load_policy
from protocol.stored.reading import stored_experiment
from protocol.wire.codecs.number_format import custom_format
from protocol.wire.messages.from_coordinator import Welcome


def with_custom_components_from_disk(welcome: Welcome, folder: Path | None = None) -> Welcome:
    """Return the message with custom components from a folder of this host, by default the run folder.

    Without keys, messages are not authenticated: one that names `os:system` must not make a device call it.
    Raises BadInput if the run folder is not on this host, or for a part that is not in the other folder.
    """
    if folder is not None:
        experiment = with_parts_in(
            welcome.experiment, folder.absolute(), welcome.device, welcome.written_paths
        )
    elif not device_parts(welcome.experiment):
        return welcome
    elif sees_run_folder(welcome):
        stored = once(stored_experiment, Path(welcome.run_dir))
        experiment = with_worker_size(stored, worker_size(welcome.experiment))  # that of this launch
    else:
        raise BadInput(
            f"{welcome.run_dir}: device {welcome.device} does not see the folder of this run, from which it "
            "loads custom components; share it with all hosts, or start devices with --parts DIR"
        )
    return welcome.model_copy(update={"experiment": experiment})


def try_averaging_parts(experiment: Experiment) -> None:
    """Create the custom components of averaging before the first round needs them; raises BadInput."""
    own = device_parts(experiment)
    if "aggregation.correction" in own:
        create_corrector(experiment, beta=0.5)
    if "aggregation.method" in own:
        CustomMethod(experiment)
    if "policy.kind" in own:
        load_policy(experiment)
    if "radio.transceiver" in own:
        check_options("radio", by_section(own)["radio"], options_of(experiment, "radio"))
        transceiver_of(experiment.radio)
    if "radio.channel" in own:
        check_options("radio", by_section(own)["radio"], options_of(experiment, "radio"))
        CustomChannel(experiment)
    if "codec.kind" in own:
        with creating(experiment.seed):
            custom_format(own["codec.kind"], experiment.codec.options)


def has_custom_exchange(experiment: Experiment) -> bool:
    """Say whether a user's code may run while a device averages."""
    return any(
        not key.startswith(("data.", "model.", "task.", "training.")) for key in device_parts(experiment)
    )
