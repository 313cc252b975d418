"""The pretrained model of an experiment: the task and the labels decide which head it gets."""
# See docs/decisions/data.md#pretrained-models

import torch
from torch import nn

from node.learning.global_state.seeded import seeded
from node.learning.inputs import Inputs
from node.learning.model.flat_model import FlatModel, flatten
from node.learning.model.modes import evaluating
from node.workloads.images.catalogue import IMAGE_SETS
from node.workloads.pretrained.head import name_outputs_
from node.workloads.pretrained.hub import first_line, refusal
from node.workloads.pretrained.images import ImageClassifier, image_format, square_format, takes_images
from node.workloads.pretrained.library import load_config, load_tokenizer
from node.workloads.pretrained.network import causal_model, load_network
from node.workloads.pretrained.padding import guard_padding_, saved_pad_token
from protocol.data.head import PROBLEM_TYPES
from protocol.data.schema import SampleForm, Schema
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Model
from protocol.random_streams import Purpose, sub_seed

NOMINAL_TOKENS = 32


def pinned(model: Model, schema: Schema) -> Model:
    """Return the settings of a model as a run has recorded them."""
    model = model.model_copy(update={"revision": schema.model_revision or model.revision})
    if schema.pretrained is None and takes_images(model):  # release 0.3 always took the centre square
        return model.model_copy(update={"image_size": square_format(model).side})
    return model


def build_pretrained(experiment: Experiment, schema: Schema | None) -> FlatModel:
    """Build the model, with the same new weights on all devices; raises BadInput.

    schema: None for a trial without data.
    """
    model = pinned(experiment.model, schema) if schema else experiment.model
    sees = takes_images(model)
    if model.image_size and not sees:
        raise BadInput(f"model.image_size: {model.name} takes no images; leave it out")
    if model.max_tokens and (sees or experiment.has_language_model):
        raise BadInput("model.max_tokens: applies only to classifiers of texts; leave it out")
    with seeded(sub_seed(experiment.seed, Purpose.PARAMETERS)):
        if experiment.has_language_model:
            return flatten(causal_model(model), model)
        return flatten(_classifier(experiment, model, schema), model)


def nominal_sample(model: Model) -> Inputs:
    """Return a batch of one sample, for estimates without data."""
    return (
        torch.zeros(1, 1, 1, 1) if takes_images(model) else torch.ones(1, NOMINAL_TOKENS, dtype=torch.int64)
    )


def _classifier(experiment: Experiment, model: Model, schema: Schema | None) -> nn.Module:
    config, data_kind = load_config(model), experiment.data.kind
    head_rows = schema.pretrained.head_rows if schema and schema.pretrained else ()
    if schema:
        _check_samples(model, schema.form)
        labels = schema.labels
        name_outputs_(config, [*map(str, labels.classes or schema.output_names or range(labels.num_outputs))])
        config.problem_type = PROBLEM_TYPES.get(labels.kind)
    if not takes_images(model):
        config.get_text_config().pad_token_id = (
            saved_pad_token(model, config) if head_rows else load_tokenizer(model).pad_token_id
        )
        network: nn.Module = load_network(model, config, "classify text", head_rows=head_rows)
        guard_padding_(network, model, is_private=experiment.privacy.is_on)
        return network
    wanted = image_format(model)
    network = load_network(model, config, "classify images", head_rows=head_rows)
    module = ImageClassifier(
        network, wanted, IMAGE_SETS.get(data_kind), are_resized=data_kind == "image_folder"
    )
    if model.image_size:
        try:
            with torch.no_grad(), evaluating(module):
                module(nominal_sample(model))
        except (ValueError, RuntimeError) as error:
            reason = f"{model.name} does not take this size ({first_line(error)})"
            raise BadInput(f"model.image_size = {model.image_size}: {reason}; leave it out") from error
    return module


def _check_samples(model: Model, form: SampleForm) -> None:
    found = "several inputs" if form.dtype == "other" else f"{form.dtype} of shape {form.shape}"
    if not takes_images(model):
        if form.dtype != "other":
            remedy = "give a table or a function with texts, or set the task.kind of a language model"
            raise refusal(model, f"takes texts, and samples are {found}; {remedy}")
    elif form.dtype != "float32" or len(form.shape) != 3 or form.shape[0] not in (1, 3):
        raise refusal(model, f"takes images, and samples are {found}; give grey or RGB images")
