"""Gets the model of `task.teacher` to a device whose host does not have that run."""

from contextlib import ExitStack
from pathlib import Path

from torch import nn

from node.control.control import Control
from node.control.run_files import RemoteFolder
from node.control.supervisor import Supervisor
from node.host.process_info import ProcessInfo
from node.host.site_folder import find_earlier_model
from node.learning.trained import load_teacher, load_trained, with_global_model_
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.own_options import device_parts
from protocol.experiment.files.toml_file import with_parts_in
from protocol.experiment.sections.learning import TaskSection
from protocol.host.progress import advanced
from protocol.stored.earlier_run import parameters_file
from protocol.wire.file_transfer import TEACHER, TeacherFiles
from protocol.wire.messages.from_coordinator import Welcome


def fetch_teacher(control: Supervisor, welcome: Welcome, place: ProcessInfo) -> tuple[nn.Module, TaskSection]:
    """Return model and task of the teacher: from this host, the coordinator, or an earlier site folder.

    Raises BadInput if none of them has it.
    """
    name, device = welcome.experiment.task.teacher, welcome.device
    try:
        parameters_file("task.teacher", name, device)
    except BadInput as not_here:
        if not isinstance(control, Control):
            raise
        with ExitStack() as stack:
            remote = stack.enter_context(RemoteFolder.open(control))
            with remote.reading(TEACHER) as answer:
                offer = TeacherFiles.model_validate_json(answer.read_bytes())
            if offer.experiment is not None:
                experiment = _with_local_parts(offer.experiment, place.parts, device)
                file, *_ = files = {
                    stack.enter_context(remote.reading(f"{TEACHER}/{index}", attend=advanced)): weight
                    for index, weight in enumerate(offer.weights)
                }
                module = load_trained(experiment, file, offer.encoding)
                return with_global_model_(module, files), experiment.task
        if own := find_earlier_model(offer.run_id, device, place.folder):
            return load_teacher(str(own), device)
        if not offer.run_id:
            raise
        raise BadInput(
            f"task.teacher = {name}: neither the coordinator nor this host has the model of device {device} "
            f"in run {offer.run_id}; start the device with the --folder of that run"
        ) from not_here
    return load_teacher(name, device)


def _with_local_parts(experiment: Experiment, folder: Path | None, device: int) -> Experiment:
    """Return the teacher's experiment with files of this host: no message may choose the code that runs."""
    parts = device_parts(experiment)
    if folder is None and parts:
        raise BadInput(
            f"task.teacher: needs its custom {', '.join(parts)}; start the device with --parts DIR, a folder "
            f"with those files"
        )
    return experiment if folder is None else with_parts_in(experiment, folder.absolute(), device)
