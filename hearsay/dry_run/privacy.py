"""What a dry run says of differential privacy."""

from collections.abc import Iterator
from contextlib import suppress
from math import inf

from hearsay.dry_run.preview import Preview
from protocol.data.epsilon_caveats import epsilon_caveats
from protocol.data.schema import agree
from protocol.errors import BadInput


def describe_privacy(preview: Preview) -> str:
    """Return a line on how the parameters are protected."""
    privacy = preview.experiment.privacy
    if not privacy.is_on:
        return "there is no differential privacy, so parameters can reveal training rows"
    if not privacy.secret:
        return "their noise follows from the seed, and so protects nothing (privacy.secret = false)"
    if preview.allowance:
        spends = preview.allowance.describe(privacy.delta, has_caveats=bool(_caveats(preview)))
    elif privacy.budget < inf:
        spends = f"epsilon at most {privacy.budget:g} per row at delta {privacy.delta:g}"
    else:
        spends = f"noise multiplier {privacy.noise_multiplier:g}; epsilon depends on the number of samples"
    return f"they are trained with DP-SGD: {spends}"


def privacy_warnings(preview: Preview) -> Iterator[str]:
    """Yield why epsilon is no guarantee, and what the dry run could not check."""
    experiment = preview.experiment
    policy = preview.policy
    if preview.allowance:
        yield from _caveats(preview)
    elif policy and min(policy.max_epsilon, policy.max_total_epsilon) < inf and not experiment.is_evaluation:
        yield "the limits of epsilon are checked only when the site joins and knows its samples"


def _caveats(preview: Preview) -> tuple[str, ...]:
    assert preview.data is not None
    summary = preview.data.summary
    schema = preview.welcome.start_schema
    with suppress(BadInput):  # this site's rows alone may not make a schema; a caveat then says so
        schema = schema or agree([summary], preview.experiment.data, is_private=True)
    return epsilon_caveats(preview.experiment, schema, [summary.num_train])
