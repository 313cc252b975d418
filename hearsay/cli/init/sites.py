"""What `hearsay init` does for sites: it reads only the tables that it has, and keeps models at the sites."""

from collections.abc import Sequence

from coordinator.launch import describe as questions
from protocol.experiment.base.site_files import is_per_device, lacks_site_files
from protocol.experiment.experiment import Experiment
from protocol.stored.fixed_schema import fixed_schema
from protocol.wire.node_calls import Description

LOCAL_FILES = "runtime.site_files=local"


def describe(experiment: Experiment) -> Description:
    """Describe model and data; sites whose data are elsewhere are taken to be like the others."""
    if lacks_site_files(experiment.data.file, experiment.devices):
        return questions.describe_present(experiment)
    return questions.describe(experiment)


def site_settings(experiment: Experiment, given: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return further overrides, and notes for the user.

    Args:
        experiment: The experiment with only the user's settings.
        given: The keys that the user has set.
    """
    if not is_per_device(experiment.data.file):
        return [], []
    notes = []
    is_partial = lacks_site_files(experiment.data.file, experiment.devices)
    if is_partial:
        notes.append("note: this host lacks the data of some sites, so the training samples are an estimate")
    elif experiment.devices == 1 and "devices" not in given:
        notes.append("note: this host has the data of one site; for more sites, add --set devices=N")
    if "runtime.site_files" in given or experiment.runtime.site_files == "local":
        return [], notes
    schema = fixed_schema(experiment)
    if is_partial or (schema and schema.dictionary):
        return [LOCAL_FILES], [*notes, 'note: models stay at the sites (runtime.site_files = "local")']
    advice = f"note: invited sites would upload their models; to keep them there, add --set {LOCAL_FILES}"
    return [], [*notes, advice]
