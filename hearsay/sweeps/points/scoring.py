"""Gives all runs of a study the same kind of score: on a common test set, or on each device's own mix."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from coordinator.results.folder.run_folder import SUMMARY
from protocol.errors import BadInput
from protocol.experiment.base.origins import Rank
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive
from protocol.stored.reading import stored_experiment

TEST_MIX = "data.test_mix"


def scoring_overrides(experiments: Iterable[Experiment], runs: Path | None) -> list[str]:
    """Return the override `data.test_mix=own` if any run of a study needs it, so scores stay comparable.

    With this override, each device is evaluated on test samples that match its own class distribution.

    Args:
        experiments: The last stage of each run, as the user has asked for it.
        runs: The folder that holds the finished runs of the study, if it has begun.

    Raises:
        BadInput: Some runs need their own mix, and others must keep common scores.
    """
    planned = list(filter(may_deal_rows, experiments))
    common = [one for one in planned if one.data.test_mix == "common"]
    first = next(filter(may_deal_rows, _finished(runs)), None)
    has_own_scores = first is not None and first.has_own_test_mix
    needs_own = any(one.has_own_test_mix for one in planned)
    if first and not has_own_scores and (needs_own or _adds_personal_layers(common, runs)):
        raise BadInput(
            f"{runs}: its runs were scored on a common test set, and personal models are scored on their "
            f"devices' own mix of classes; name a new folder, or set {TEST_MIX} = common for all"
        )
    if common and needs_own:
        raise BadInput(
            f"{TEST_MIX} = common: applies to only some runs, whose scores could not be compared with those "
            "of personal models; set it for all, or leave it out"
        )
    return [f"{TEST_MIX}=own"] if planned and not common and (needs_own or has_own_scores) else []


def may_deal_rows(experiment: Experiment) -> bool:
    """Return whether `data.test_mix` has an effect on an experiment."""
    return not (experiment.has_site_data or inactive(experiment, TEST_MIX))


def _adds_personal_layers(common: Sequence[Experiment], runs: Path | None) -> bool:
    """Return whether personalized layers are new to a study whose common test set is an old default."""
    settings = (one.origins.settings.get(TEST_MIX) for one in common if one.model.local)
    is_unasked = any(setting and setting.rank is Rank.FORMER for setting in settings)
    return is_unasked and not any(one.model.local for one in _finished(runs))


def _finished(runs: Path | None) -> Iterator[Experiment]:
    for summary in sorted(runs.glob(f"*/{SUMMARY}")) if runs else ():
        with suppress(OSError, ValueError, BadInput):  # a damaged run will be repeated
            yield stored_experiment(summary.parent)
