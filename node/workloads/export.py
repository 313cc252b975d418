"""A trained model as a folder that is of use without Hearsay."""

import json
import shutil
from collections.abc import Mapping, Sequence
from copy import deepcopy
from pathlib import Path

import torch
from safetensors import SafetensorError
from safetensors.torch import load_file, save_file
from torch import nn

from node.learning.model.model_file import FROZEN_HASH
from node.learning.model.names import WRAPPERS, plain_name
from node.workloads.encoders.exported import save_encoder
from node.workloads.language.decoding import END
from node.workloads.language.deepseek import DeepSeek
from node.workloads.language.problems import MARK
from node.workloads.language.transformers_format import save_checkpoint
from node.workloads.personal_model import file_for_export, personal_offsets
from node.workloads.pretrained.build import pinned
from node.workloads.pretrained.head import select_outputs_
from node.workloads.pretrained.hub import WEIGHTS, first_line
from node.workloads.pretrained.images import ImageClassifier
from node.workloads.pretrained.library import Network, library, load_tokenizer
from node.workloads.pretrained.of_script import PRETRAINED, Pretrained, write_pretrained
from node.workloads.pretrained.padding import pad_like_
from node.workloads.pretrained.processor_files import PROCESSOR, unpack_processor
from node.workloads.pretrained.texts import max_tokens
from node.workloads.shipping.description import save_description, save_example
from node.workloads.shipping.program import ONNX, PROGRAM, Deciding, Untraceable, save_onnx, save_program
from node.workloads.trained import Which, final_rounds_warnings, load_of_run, load_trained, schema_of_run
from protocol.data.class_weights import decision_offsets
from protocol.data.schema import Schema
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.host.extras import require_extra
from protocol.host.notes import note
from protocol.host.storage.files import temporary_path
from protocol.host.storage.run_files import parameters_file
from protocol.stored.personalised import PERSONALISED, personalised_tensors, require_personalised
from protocol.stored.tensor_file import TensorFile


def export_model(
    experiment: Experiment,
    run_dir: Path,
    device: Which,
    out: Path,
    model_format: str = "auto",
    *,
    personal: bool = False,
) -> None:
    """Write a model of a run to a new folder, whole or not at all; raises BadInput.

    With `personal`, it is the model that the device's verdict has put into use.
    """
    if model_format not in ("auto", "transformers", "onnx"):
        raise BadInput(f"model format {model_format}: no such format; use auto, transformers or onnx")
    has_program = not (
        experiment.has_script or experiment.model.is_pretrained or experiment.has_language_model
    )
    if model_format == "onnx" and not has_program:
        raise BadInput(
            f"{run_dir}: the format onnx is not for scripts, pretrained or language models; use auto"
        )
    if model_format == "onnx":
        require_extra("the format onnx", "onnx", ("onnxscript", "onnxruntime"))
    if model_format == "transformers" and not (
        experiment.has_script or experiment.model.kind in ("deepseek", "pretrained")
    ):
        raise BadInput(
            f"{run_dir}: the format transformers needs model.kind = deepseek or pretrained; use auto"
        )
    out = out.resolve()
    if out.exists() and (not out.is_dir() or any(out.iterdir())):
        raise BadInput(f"{out}: exists; name a new folder for the model")
    own_file = file_for_export(run_dir, device, personal=personal)
    module = None
    if own_file:
        module = load_trained(experiment, own_file)
    elif not experiment.has_script:
        module = load_of_run(experiment, run_dir, device)
    for warning in final_rounds_warnings(experiment, run_dir, device):
        note(f"warning: {warning}")
    draft = temporary_path(out)
    try:
        draft.mkdir(parents=True)
        if module is None:
            _save_script(run_dir, device, draft, model_format)
        elif experiment.model.is_pretrained:
            _save_pretrained(module, experiment, schema_of_run(experiment, run_dir), draft)
        elif isinstance(module, DeepSeek) and model_format == "transformers":
            form = schema_of_run(experiment, run_dir).form
            if form.is_problem:
                save_checkpoint(module, draft, end_token=ord(MARK))
            else:
                end_token = END if experiment.task.has_problems else None
                save_checkpoint(module, draft, context=form.shape[0] - 1, end_token=end_token)
        else:
            _save_state_dict(module, _ownership(run_dir, device, module.state_dict(), own_file), draft)
        if experiment.data.has_encoder:
            save_encoder(experiment.data, schema_of_run(experiment, run_dir), draft)
        if module is not None and has_program:
            schema = schema_of_run(experiment, run_dir)
            offsets = personal_offsets(own_file) if own_file else decision_offsets(experiment, schema)
            save_description(experiment.data, schema, offsets, draft)
            if _save_graphs(Deciding(module, experiment.model, schema, offsets), model_format, draft):
                save_example(experiment.data, schema, draft)
        for file in draft.rglob("*.safetensors"):  # which only their owner could read
            file.chmod(draft.stat().st_mode & 0o666)
        draft.replace(out)
    except (OSError, SafetensorError) as error:
        raise BadInput(f"{out}: cannot be written ({first_line(error)})") from error
    finally:
        shutil.rmtree(draft, ignore_errors=True)


def _save_state_dict(module: nn.Module, metadata: dict[str, str] | None, folder: Path) -> None:
    copies = {name: tensor.clone().contiguous() for name, tensor in module.state_dict().items()}
    save_file(copies, folder / WEIGHTS, metadata=metadata)


def _save_graphs(deciding: Deciding, model_format: str, folder: Path) -> bool:
    """Write the graphs of a format as far as the model can be traced; return whether there is any."""
    try:
        save_program(deciding, folder)
        if model_format == "onnx":
            save_onnx(deciding, folder)
    except Untraceable as reason:
        lacking = ONNX if (folder / PROGRAM).exists() else "graph"
        note(f"warning: the export has no {lacking}, since the model cannot be traced: {reason}")
    return (folder / PROGRAM).exists()


def _save_script(run_dir: Path, device: Which, folder: Path, model_format: str) -> None:
    """Save the tensors of a script under plain names, and what `from_pretrained` needs if they allow it."""
    saved = _mean_tensors(run_dir, device)
    file = TensorFile.read(run_dir / parameters_file(min(device) if isinstance(device, Mapping) else device))
    require_personalised(file.path, file.metadata)
    try:
        wrappers = json.loads(file.metadata.get(WRAPPERS, "[]"))
        text = file.metadata.get(PRETRAINED)
        described = Pretrained.model_validate_json(text) if text else None
    except ValueError as error:
        raise BadInput(f"{file.path}: its metadata are damaged; name another device") from error
    tensors = {plain_name(name, wrappers): tensor for name, tensor in saved.items()}
    metadata = _ownership(run_dir, device, saved) or {"format": "pt"}
    if PERSONALISED in metadata:
        names = json.loads(metadata[PERSONALISED])
        metadata[PERSONALISED] = json.dumps([plain_name(name, wrappers) for name in names])
    is_required = model_format == "transformers"
    try:
        if described and (is_required or not described.prefix):  # the names of a surrounding module stay
            tensors = write_pretrained(described, tensors, file.metadata.get(FROZEN_HASH, ""), folder)
        elif is_required:
            raise BadInput("it does not record a model of transformers or PEFT")
    except BadInput as error:
        if is_required:
            raise BadInput(f"{file.path}: {error}; use the format auto, and load_state_dict") from error
        note(f"{file.path}: {error}, so only the trained tensors are written")
    save_file(tensors, folder / WEIGHTS, metadata=metadata)
    if PROCESSOR in file.metadata:
        try:
            unpack_processor(file.metadata[PROCESSOR], folder)
        except BadInput as error:
            raise BadInput(f"{file.path}: {error}; name another device") from error


def _ownership(
    run_dir: Path, device: Which, tensors: Mapping[str, torch.Tensor], own_file: Path | None = None
) -> dict[str, str] | None:
    """Return the metadata by which `model.start_from` keeps personalised tensors from other devices."""
    owner = min(device) if isinstance(device, Mapping) else device
    saved = personalised_tensors(TensorFile.read(own_file or run_dir / parameters_file(owner)))
    addresses = {tensors[name].data_ptr() for name in tensors.keys() & saved}
    names = [name for name, one in tensors.items() if one.data_ptr() in addresses]  # tied ones have several
    return {"format": "pt", "device": str(owner), PERSONALISED: json.dumps(names)} if names else None


def _mean_tensors(run_dir: Path, device: Which) -> dict[str, torch.Tensor]:
    """Return the tensors that a script has saved, or the mean of several; integers are the first's."""
    devices = sorted(device) if isinstance(device, Mapping) else [device]
    first, sums = dict[str, torch.Tensor](), dict[str, torch.Tensor]()
    for one in devices:
        file = run_dir / parameters_file(one)
        try:
            tensors = load_file(file)
        except (OSError, SafetensorError) as error:
            raise BadInput(f"{file}: cannot be read ({first_line(error)}); name another device") from error
        first = first or tensors
        for name, tensor in tensors.items():
            if tensor.is_floating_point():
                sums[name] = tensor.double() + sums.get(name, 0)
    return first | {name: (total / len(devices)).to(first[name].dtype) for name, total in sums.items()}


def _save_pretrained(module: nn.Module, experiment: Experiment, schema: Schema, folder: Path) -> None:
    """Save the network with its adapters merged in, and with what prepares its inputs."""
    model = pinned(experiment.model, schema)
    network: Network = module.network if isinstance(module, ImageClassifier) else module
    with library(model, failure="cannot be saved"):
        network = network.merge_and_unload() if model.train == "lora" else network
        if isinstance(module, ImageClassifier):
            module.wanted.save(folder)
        else:
            tokenizer = deepcopy(load_tokenizer(model))
            tokenizer.model_max_length = max_tokens(model)
            if not experiment.has_language_model:
                pad_like_(tokenizer, network, model)
            tokenizer.save_pretrained(folder)
        if schema.pretrained and schema.pretrained.head_rows:
            _restore_order_(network, schema.pretrained.head_rows)
        for tensor in (*network.parameters(), *network.buffers()):
            tensor.data = tensor.data.clone()  # views of one vector would count as tied weights
        network.save_pretrained(folder)


def _restore_order_(network: Network, head_rows: Sequence[int | None]) -> None:
    """Put outputs into the order of the original model, on which programs may rely; new ones come last."""
    order = sorted(range(len(head_rows)), key=lambda k: (head_rows[k] is None, head_rows[k] or 0))
    select_outputs_(network, order, [network.config.id2label[k] for k in order])
