"""`node --survey`: checks data, model and torch on this machine, and counts what devices hold in memory."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from math import prod

import torch
import torch.distributed as dist
from torch.cuda import nccl
from torch.nn.attention import SDPBackend, sdpa_kernel

from node.aggregation.methods.custom import with_declared_method
from node.builtin.assembly import prepare_custom_components
from node.host.gpu_trial import why_no_gpus
from node.learning.inputs import Inputs, forward
from node.learning.model.activations import saved_activations
from node.learning.model.flat_model import FlatModel
from node.learning.model.flops import count_flops
from node.learning.model.modes import lone_sample
from node.workloads.data.datasets import DeviceData, is_local, open_all, open_data
from node.workloads.images.catalogue import IMAGE_SETS, NUM_CLASSES, ImageSet, Part
from node.workloads.images.fetch import wanted
from node.workloads.images.files import data_folder, find, missing, read
from node.workloads.images.store import cached_parts
from node.workloads.language.solutions import example_tokens
from node.workloads.models.build import build
from node.workloads.pretrained.build import build_pretrained, nominal_sample
from node.workloads.pretrained.hub import locate
from node.workloads.replayable import may_replay_steps
from node.workloads.tasks import create_task
from node.workloads.trained import build_untrained
from protocol.data.schema import Schema, agree
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.experiment import Experiment
from protocol.experiment.participation import learners, num_clients
from protocol.experiment.sized import method_of
from protocol.stored.fixed_schema import as_declared, fixed_schema
from protocol.wire.node_calls import Sizes, Survey

FLOAT32_BYTES = 4


@dataclass(frozen=True)
class _Files:
    """The files of an image set on this machine; all fields are empty for a generated data set."""

    folder: str = ""
    found: str = ""
    missing: tuple[str, ...] = ()
    num_bytes: int = 0
    fault: str = ""
    unpacked: bool = True
    """Whether devices can load the data without unpacking files first."""


@dataclass(frozen=True)
class _Samples:
    shape: tuple[int, ...]
    model: FlatModel
    example: Inputs | None
    """One sample, as the model gets it; None if only the task knows how to call the model."""
    of_each: tuple[int, ...]
    num_test: int
    is_lazy: bool = False
    """Whether samples are read on demand, and so take no memory."""

    def sizes(self) -> Sizes:
        """Measure the model with one forward pass."""
        return Sizes(
            num_parameters=self.model.x.numel(),
            local_bytes=self.model.num_bytes(self.model.roles.local),
            frozen_bytes=self.model.num_bytes(self.model.roles.frozen),
            sample_bytes=0 if self.is_lazy else FLOAT32_BYTES * prod(self.shape),
            activation_bytes=self.activation_bytes(),
            num_samples=self.of_each,
            num_test=self.num_test,
            torch_cuda=torch.version.cuda or "",
            forward_flops=self._forward_flops() if torch.cuda.device_count() else 0.0,
        )

    def _forward_flops(self) -> float:
        # The counter does not work with all that a user's code does.
        with suppress(Exception), lone_sample(self.model.module):
            return count_flops(partial(forward, self.model.module, self.example))
        return 0.0

    def activation_bytes(self) -> int:
        """Return the activations of the example, or 0 without one."""
        return 0 if self.example is None else activation_bytes(self.model, self.example)


def survey(experiment: Experiment) -> Survey:
    """Check data, model and torch; write nothing. Raises BadInput for an experiment that cannot run."""
    prepare_custom_components(experiment)
    data = experiment.data
    files = _look_for(IMAGE_SETS[data.kind]) if data.is_files else _Files()
    samples = _samples(experiment) if files.unpacked else _expected_samples(experiment)
    return _survey_of(experiment, samples, files)


def survey_for_placement(experiment: Experiment) -> Survey:
    """Survey as before a run, when no process may open the data of several sites. Raises BadInput.

    If the data of one site do not suffice to build the model, all sizes are 0.
    """
    prepare_custom_components(experiment)
    if experiment.model.is_pretrained or not is_local(experiment):
        return survey(experiment)
    with suppress(Exception):  # the sites may succeed together, or else explain their errors better
        return _survey_of(experiment, samples_of_one_site(experiment), _Files())
    return Survey(
        num_parameters=0,
        sample_bytes=0,
        activation_bytes=0,
        num_samples=(0,) * experiment.devices,
        num_test=0,
        torch=str(torch.__version__),
        torch_cuda=torch.version.cuda or "",
        num_gpus=torch.cuda.device_count(),
        why_no_gpus=why_no_gpus(),
    )


def _survey_of(experiment: Experiment, samples: _Samples, files: _Files) -> Survey:
    if is_custom(experiment.task.kind):
        try:
            samples.activation_bytes()
        except Exception:  # noqa: BLE001  # a custom task may call its model in another way
            samples = replace(samples, example=None)
    num_gpus = torch.cuda.device_count()
    network = experiment.pretrained_network
    has_plain_attention = num_gpus and experiment.training.precision == "float32"
    return Survey(
        **dict(samples.sizes()),
        saves_frozen=samples.model.saves_frozen,
        gpu_activation_bytes=_gpu_activation_bytes(samples) if has_plain_attention else 0,
        may_replay_steps=may_replay_steps(experiment, samples.model.module),
        data_folder=files.folder,
        data_found=files.found,
        data_missing=files.missing,
        data_bytes=files.num_bytes,
        data_fault=files.fault,
        hub_snapshot=str(locate(network)) if network and not network.folder else "",
        torch=str(torch.__version__),
        torch_nccl=".".join(map(str, nccl.version())) if dist.is_nccl_available() else "",  # type: ignore[no-untyped-call]
        num_gpus=num_gpus,
        why_no_gpus=why_no_gpus(),
        method=method_of(with_declared_method(experiment, samples.model, 0)),
    )


def activation_bytes(model: FlatModel, sample: Inputs) -> int:
    """Return the bytes that autograd keeps of a sample for the backward pass, parameters excluded."""
    with lone_sample(model.module), saved_activations(model.module) as activations:
        forward(model.module, sample)
    return sum(activations.values())


def _gpu_activation_bytes(samples: _Samples) -> int:
    """Measure with the attention that GPUs use; it keeps a weight for each pair of tokens."""
    with sdpa_kernel(SDPBackend.MATH):
        return samples.activation_bytes()


def _samples(experiment: Experiment) -> _Samples:
    if experiment.model.is_pretrained and is_local(experiment):  # which only their devices open
        return _nominal_samples(experiment, (), experiment.training.batch_size, 0)
    opened, schema = open_all(experiment, create_task(experiment.task).label_kind)
    return samples_of(experiment, build_untrained(experiment, schema), opened, schema)


def samples_of_one_site(experiment: Experiment) -> _Samples:
    """Return the model with the common data, or with those of the first training site, which stand for all.

    The other sites may be small, and a refusal must be certain, so they count with at most one batch.
    """
    site = learners(experiment)[0]
    data = open_data(as_declared(experiment), create_task(experiment.task).label_kind, site)
    schema = fixed_schema(experiment)
    if schema is None:
        schema = agree([data.summary], experiment.data, is_private=experiment.privacy.is_on)
    samples = samples_of(experiment, build_untrained(experiment, schema), [data], schema)
    if not data.summary.is_local:
        return samples
    [num_samples] = samples.of_each
    of_each = [min(num_samples, experiment.training.batch_size)] * experiment.devices
    of_each[site] = num_samples
    return replace(samples, of_each=tuple(of_each))


def samples_of(
    experiment: Experiment, model: FlatModel, opened: Sequence[DeviceData], schema: Schema
) -> _Samples:
    """Return a model with an example of data that are open."""
    first = opened[0]
    example = first.example(schema, num_samples=1)
    if schema.form.is_problem:
        example = example_tokens(model.module, example, experiment.task)
    elif experiment.model.is_pretrained and experiment.has_language_model:  # whose task makes the tokens
        example = nominal_sample(experiment.model)
    of_each = tuple(len(part) for one in opened for part in one.parts(schema))
    return _Samples(schema.form.shape, model, example, of_each, first.summary.num_test, first.is_lazy)


def _expected_samples(experiment: Experiment) -> _Samples:
    """Estimate the numbers of samples from file sizes; headers and labels count as pixels."""
    data, num_parts = experiment.data, max(experiment.devices, num_clients(experiment))
    image_set = IMAGE_SETS[data.kind]
    files = find(image_set, data_folder())
    there = image_set.parts if missing(image_set, files) else [p for p in image_set.parts if p.name in files]
    num_train = _num_samples(image_set, [part for part in there if part in image_set.train])
    num_test = _num_samples(image_set, [part for part in there if part in image_set.test])
    num_train = min(num_train, data.max_samples or num_train)
    num_test = min(num_test, data.max_test_samples or num_test)
    if experiment.model.is_pretrained:
        return _nominal_samples(experiment, image_set.sample_shape, -(-num_train // num_parts), num_test)
    model = build(experiment.model, image_set.sample_shape, NUM_CLASSES, seed=experiment.seed)
    example = torch.zeros(1, *image_set.sample_shape)
    return _Samples(
        image_set.sample_shape, model, example, (-(-num_train // num_parts),) * num_parts, num_test
    )


def _nominal_samples(
    experiment: Experiment, shape: tuple[int, ...], num_each: int, num_test: int
) -> _Samples:
    """Measure a pretrained model without its data."""
    model, example = build_pretrained(experiment, None), nominal_sample(experiment.model)
    return _Samples(
        shape, model, example, (num_each,) * max(experiment.devices, num_clients(experiment)), num_test
    )


def _num_samples(image_set: ImageSet, parts: list[Part]) -> int:
    return sum(part.num_bytes for part in parts) // prod(image_set.sample_shape)


def _look_for(image_set: ImageSet) -> _Files:
    """Check the files of an image set as a run would, but store nothing."""
    folder = data_folder()
    files = find(image_set, folder)
    num_bytes = sum(part.num_bytes for part in image_set.parts)
    if missing(image_set, files):
        urls = tuple(image_set.url + name for name in wanted(image_set, folder))
        return _Files(str(folder), missing=urls, num_bytes=num_bytes, unpacked=False)
    found = cached_parts(image_set, files)
    if found is not None:
        return _Files(str(folder), found, num_bytes=num_bytes)
    try:
        read(image_set, files)
    except BadInput as error:
        return _Files(str(folder), num_bytes=num_bytes, fault=str(error), unpacked=False)
    names = ", ".join(sorted({file.name for file in files.values()}))
    return _Files(str(folder), names, num_bytes=num_bytes, unpacked=False)
