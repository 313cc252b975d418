"""Lets the split that `hearsay init` chose give way to a file that it does not fit."""

from collections.abc import Iterator
from contextlib import suppress

from protocol.data.spelling import listed, match_names
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Data
from protocol.stored.evaluated_run import start_folder
from protocol.stored.fixed_schema import fixed_schema
from protocol.stored.reading import stored_experiment

_KEYS = ("group", "min_groups", "time", "test_by")


def plain_splits(experiment: Experiment) -> Iterator[Data]:
    """Yield the settings of the data without the recipe's split; none if the user has chosen the split.

    The first leaves the column of the groups out of the features, as other sites do. The second is for a file
    without that column.
    """
    data = experiment.data
    chosen = [key for key in _KEYS if f"data.{key}" in experiment.recipe_keys]
    is_users = data.test_by != "samples" and "test_by" not in chosen
    if not chosen or is_users or (data.partition == "groups" and "group" in chosen):
        return
    plain = data.model_copy(update={key: Data.model_fields[key].default for key in chosen})
    if "group" in chosen:
        yield plain.model_copy(update={"ignore": (*data.ignore, data.group)})
    yield plain


def for_earlier_model(experiment: Experiment) -> Data:
    """Return the settings of the data; the recipe's split gives way to that of `model.start_from`.

    It also gives way to a model that reads its groups.
    """
    data = experiment.data
    with suppress(BadInput):  # the model may come without the settings of its run
        if experiment.model.start_from and "data.test_by" in experiment.recipe_keys:
            earlier = stored_experiment(start_folder(experiment)).data
            # Any other split would test on rows that this model has trained on.
            if (earlier.group, earlier.time) == (data.group, data.time):
                data = data.model_copy(update={"test_by": earlier.test_by, "min_groups": earlier.min_groups})
    with suppress(BadInput):  # a site need not have the file of data.schema_from
        schema = fixed_schema(experiment) if "data.group" in experiment.recipe_keys else None
        if schema and match_names([data.group], [one.name for one in schema.columns if one.num_features]):
            return [data, *plain_splits(experiment)][-1]
    return data


def unfit_warning(data: Data, where: str) -> str:
    """Return the warning for a file that is split at random after all."""
    return (
        f"{where} cannot be split by {listed(filter(None, (data.group, data.time)))}, so the score may be "
        "optimistic; the column must be present, complete, and allowed by the site policy"
    )
