"""A model with its decision rule as a `torch.export` program, or in ONNX.

Both formats store details of how they were traced. So only synthetic inputs are used, and the paths of source
files are removed.
"""

import logging
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr
from io import StringIO
from pathlib import Path
from typing import Any

import torch
from torch import nn

from node.learning.inputs import forward
from node.workloads.data.integers import for_model
from node.workloads.decision import decide
from node.workloads.pretrained.hub import first_line
from protocol.data.schema import Schema
from protocol.experiment.sections.learning import Model

PROGRAM = "model.pt2"
ONNX = "model.onnx"
TRACED_BATCH = 2
"""With one sample, torch would assume that there is always one."""
COMPARED_BATCHES = (1, 7)
TOLERANCE = 1e-4
"""Relative to the largest output."""


class Untraceable(Exception):
    """A model cannot be written as a program; the message is the reason."""


class Deciding(nn.Module):
    """What `predict` does with a batch of encoded samples."""

    def __init__(self, model: nn.Module, settings: Model, schema: Schema, offsets: tuple[float, ...]) -> None:
        super().__init__()
        self.model = model
        self.schema = schema
        self._settings = settings
        self._offsets = offsets

    def forward(self, inputs: torch.Tensor) -> tuple[torch.Tensor, ...]:
        """Return the labels, and the probabilities of classes."""
        outputs = forward(self.model, for_model(inputs, self._settings, self.schema))
        return decide(outputs, self.schema, self._offsets)


def save_program(deciding: Deciding, folder: Path) -> None:
    """Write the program of `torch.export`; raises Untraceable."""
    with _tracing(folder / PROGRAM) as file:
        program = _traced(deciding)
        _compare(deciding, program.module())
        torch.export.save(program, file)


def save_onnx(deciding: Deciding, folder: Path) -> None:
    """Write the graph for ONNX Runtime; raises Untraceable."""
    import onnxruntime

    with _tracing(folder / ONNX) as file:
        traced = _traced(deciding)
        names = ["labels", "probabilities"][: len(traced.graph_signature.user_outputs)]
        program = torch.onnx.export(traced, dynamo=True, output_names=names, verbose=False)
        assert program is not None
        program.save(file)
        session = onnxruntime.InferenceSession(file, providers=["CPUExecutionProvider"])
        _compare(deciding, lambda x: [torch.from_numpy(y) for y in session.run(None, {"inputs": x.numpy()})])


@contextmanager
def _tracing(file: Path) -> Iterator[Path]:
    """Silence the long logs of an export by torch; on an error, remove the file and raise Untraceable."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with warnings.catch_warnings(action="ignore"), redirect_stderr(StringIO()), torch.no_grad():
            yield file
    except Exception as error:  # a custom model may raise anything
        for written in file.parent.glob(f"{file.name}*"):  # a large ONNX model has a second file
            written.unlink()
        raise Untraceable(first_line(error)) from error
    finally:
        logging.disable(before)


def _traced(deciding: Deciding) -> torch.export.ExportedProgram:
    form = deciding.schema.form
    if form.dtype == "other" or form.varies or form.is_collated:
        raise Untraceable("its samples are not tensors of one shape")
    for tensor in (*deciding.parameters(), *deciding.buffers()):
        tensor.data = tensor.data.clone()  # views of one vector would be saved as shared memory
    example = _synthetic(deciding.schema, TRACED_BATCH)
    batch = torch.export.Dim.DYNAMIC
    program = torch.export.export(deciding.eval(), (example,), dynamic_shapes=({0: batch},), strict=False)
    for name, constant in program.constants.items():
        if isinstance(constant, torch.Tensor):  # a slice would be saved with all that it was cut from
            program.constants[name] = constant.clone()
    graphs = [one.graph for one in program.graph_module.modules() if isinstance(one, torch.fx.GraphModule)]
    for node in (node for graph in graphs for node in graph.nodes):
        node.meta.pop("stack_trace", None)
        if node.target is torch.ops.aten.squeeze.default:  # it would also remove the axis of a batch of one
            sizes = enumerate(node.all_input_nodes[0].meta["val"].shape)
            node.target = torch.ops.aten.squeeze.dims
            node.args = (node.args[0], [axis for axis, size in sizes if isinstance(size, int) and size == 1])
    return program


def _synthetic(schema: Schema, num_samples: int) -> torch.Tensor:
    generator = torch.Generator().manual_seed(num_samples)
    shape = (num_samples, *schema.form.shape)
    if schema.form.dtype == "int64":
        return torch.randint(2, shape, generator=generator)  # every vocabulary has these tokens
    return (
        torch.randn(shape, generator=generator) if schema.columns else torch.rand(shape, generator=generator)
    )


def _compare(deciding: Deciding, exported: Callable[[Any], Sequence[torch.Tensor]]) -> None:
    """Raise Untraceable unless a program agrees with its model at other batch sizes than the traced one."""
    for size in COMPARED_BATCHES:
        inputs = _synthetic(deciding.schema, size)
        # Rounding may decide between two classes, so probabilities count if there are any.
        expected = deciding(inputs.clone())[-1].double()
        found = exported(inputs)[-1].double()
        tolerance = TOLERANCE * float(expected.nan_to_num().abs().max())
        if found.shape != expected.shape or not torch.allclose(found, expected, 0, tolerance, equal_nan=True):
            raise Untraceable("the traced model gives other results, as with randomness or a hidden state")
