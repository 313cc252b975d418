"""Reasons for which the epsilon of a private run is no guarantee, each with its remedy."""

from collections.abc import Iterator, Sequence
from math import ceil, log10

from protocol.data.schema import Schema
from protocol.experiment.experiment import Experiment

MARK = "no guarantee"
"""What stands beside an epsilon that has caveats."""


def epsilon_caveats(
    experiment: Experiment, schema: Schema | None, num_samples: Sequence[int]
) -> tuple[str, ...]:
    """Return a sentence for each reason; none without `[privacy]`.

    schema: None if the run folder has lost it. num_samples: training samples of each device.
    """
    reasons = _reasons(experiment, schema, max(num_samples, default=1)) if experiment.privacy.is_on else ()
    return tuple(f"epsilon is {MARK}: {reason}" for reason in reasons)


def _reasons(experiment: Experiment, schema: Schema | None, num_samples: int) -> Iterator[str]:
    privacy, data = experiment.privacy, experiment.data
    if experiment.is_evaluation:
        yield "an evaluation spends nothing; see the epsilon of the run of model.start_from"
    if not privacy.secret:
        yield "the noise can be computed from the known seed; set privacy.secret = true"
    if privacy.delta * num_samples >= 1:
        yield (
            f"privacy.delta = {privacy.delta:g} is not below 1 / {num_samples:,} samples of a device, so "
            "the guarantee allows leaking some samples; set privacy.delta = "
            f"1e-{ceil(log10(num_samples)) + 1} or less"
        )
    dictionary = schema.dictionary if schema else None
    if privacy.secret and data.is_users and not (experiment.hides_statistics or dictionary):
        yield 'exact statistics of the data can reveal rows; set privacy.statistics = "local"'
    if dictionary and not dictionary.is_public:
        yield (
            "the data dictionary may have been drafted from private rows; check that it has only public "
            'knowledge, then write "public": true in it'
        )
