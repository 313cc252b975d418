"""Gets the models of `model.start_from` and `task.teacher` to a device whose host lacks their runs."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from torch import nn

from node.control.control import Control
from node.control.run_files import RemoteFolder
from node.host.process_info import ProcessInfo
from node.host.site_folder import find_earlier_model
from node.workloads.trained import load_teacher, load_trained, require_whole_teacher, with_global_model_
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import device_parts
from protocol.experiment.files.toml_file import with_parts_in
from protocol.experiment.sections.learning import TaskSection
from protocol.experiment.site_policy.checks import check_model
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.host.progress import report_progress
from protocol.stored.earlier_run import MISSING_MODEL_REMEDY, ModelFiles, parameters_file, start_files
from protocol.stored.personalised import KEPT_AT_SITE, require_personalised, withheld_tensors
from protocol.stored.reading import stored_experiment
from protocol.stored.site_models import hold_model
from protocol.stored.tensor_file import TensorFile
from protocol.wire.file_transfer import START_FROM, TEACHER, StartFiles, TeacherFiles
from protocol.wire.messages.from_coordinator import Welcome


@contextmanager
def open_start_files(control: Control | None, welcome: Welcome, named: Path | None) -> Iterator[ModelFiles]:
    """Yield the files of `model.start_from`: from this host, the coordinator, or an earlier site folder.

    named: the value of --folder. If none of them has the model, yields no files if a neighbour can send its
    own, and raises BadInput otherwise.
    """
    place, device = welcome.experiment.model.start_from, welcome.device
    with ExitStack() as stack:
        try:
            files = start_files(place, device) if place else {}
            _hold(welcome, files)
        except BadInput as not_here:
            if control is None:
                raise
            remote = stack.enter_context(RemoteFolder.open(control))
            with remote.reading(START_FROM) as answer:
                offer = StartFiles.model_validate_json(answer.read_bytes())
            files = _download(stack, remote, START_FROM, offer.weights)
            if not files and (own := find_earlier_model(offer.run_id, device, named)):
                files = {own: 1}
                _hold(welcome, files)
            if not files and not offer.run_id:
                raise
            if not files and not _can_start_from_neighbour(welcome.experiment):
                raise _not_found(f"model.start_from = {place}", device, offer.run_id) from not_here
        yield _with_own_model(files, welcome, named) if files and welcome.experiment.model.local else files


def _with_own_model(files: ModelFiles, welcome: Welcome, named: Path | None) -> ModelFiles:
    """Replace a model that this site has uploaded without its personalised tensors by the site's own copy."""
    (first, weight), *of_servers = files.items()
    model = TensorFile.read(first)
    if KEPT_AT_SITE not in model.metadata or withheld_tensors(model, welcome.device):
        return files
    run_id = model.metadata["run_id"]
    own = find_earlier_model(run_id, welcome.device, named)
    if own is None:
        raise BadInput(
            f"model.start_from = {welcome.experiment.model.start_from}: the tensors of model.local stayed at "
            f"the site of device {welcome.device} in run {run_id}; join with the --folder of that run"
        )
    _hold(welcome, [own])
    return {own: weight, **dict(of_servers)}


def _can_start_from_neighbour(experiment: Experiment) -> bool:
    """Say whether devices exchange as peers, and have no personalised parts, which no neighbour sends."""
    return experiment.aggregation.is_peer_to_peer and not (experiment.is_evaluation or experiment.model.local)


def fetch_teacher(
    control: Control | None, welcome: Welcome, place: ProcessInfo
) -> tuple[nn.Module, TaskSection]:
    """Return model and task of the teacher: from this host, the coordinator, or an earlier site folder.

    Raises BadInput if none of them has it.
    """
    name, device = welcome.experiment.task.teacher, welcome.device
    try:
        file = parameters_file("task.teacher", name, device)
        require_personalised(file, TensorFile.read(file).metadata)
        _hold(welcome, [file])
    except BadInput as not_here:
        if control is None:
            raise
        with ExitStack() as stack:
            remote = stack.enter_context(RemoteFolder.open(control))
            with remote.reading(TEACHER) as answer:
                offer = TeacherFiles.model_validate_json(answer.read_bytes())
            if offer.experiment is not None:
                experiment = _with_local_parts(offer.experiment, place.parts, device)
                if place.policy:
                    check_model(place.policy, experiment)
                file, *_ = files = _download(stack, remote, TEACHER, offer.weights)
                require_whole_teacher(file, device)
                module = load_trained(experiment, file, offer.encoding)
                return with_global_model_(module, files), experiment.task
        if own := find_earlier_model(offer.run_id, device, place.folder):
            _hold(welcome, [own])
            return _load_local_teacher(str(own), device, place.policy)
        if not offer.run_id:
            raise
        raise _not_found(f"task.teacher = {name}", device, offer.run_id) from not_here
    return _load_local_teacher(name, device, place.policy)


def _load_local_teacher(name: str, device: int, policy: SitePolicy | None) -> tuple[nn.Module, TaskSection]:
    if policy:  # its folder has code of its own
        check_model(policy, stored_experiment(parameters_file("task.teacher", name, device).parent))
    return load_teacher(name, device)


def _hold(welcome: Welcome, files: Iterable[Path]) -> None:
    """Exempt models from the size limit, since a restart reads them again."""
    for file in files if welcome.experiment.log.max_site_bytes else ():
        hold_model(file)


def _download(stack: ExitStack, remote: RemoteFolder, name: str, weights: Sequence[int]) -> ModelFiles:
    """Return copies of the files that the coordinator has offered; they last as long as the stack."""
    copies = (remote.reading(f"{name}/{index}", attend=report_progress) for index in range(len(weights)))
    return dict(zip(map(stack.enter_context, copies), weights, strict=True))


def _not_found(setting: str, device: int, run_id: str) -> BadInput:
    return BadInput(
        f"{setting}: neither the coordinator nor this host has the model of device {device} in run {run_id}; "
        + MISSING_MODEL_REMEDY
    )


def _with_local_parts(experiment: Experiment, folder: Path | None, device: int) -> Experiment:
    """Return the teacher's experiment with files of this host: no message may choose the code that runs."""
    parts = device_parts(experiment)
    if folder is None and parts:
        raise BadInput(
            f"task.teacher: needs its custom {', '.join(parts)}; start the device with --parts DIR, a folder "
            f"with those files"
        )
    return experiment if folder is None else with_parts_in(experiment, folder.absolute(), device)
