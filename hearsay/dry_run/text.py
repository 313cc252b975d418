"""The output of a dry run."""

from collections.abc import Iterator, Sequence
from math import inf, sqrt

from hearsay.dry_run.preview import Preview
from node.site.admission import cautions
from node.site.gate import MIN_TEST_ROWS
from node.site.statistics import has_own_dictionary_table
from node.site.terms import Terms
from protocol.data.columns import ColumnCounts
from protocol.data.epsilon_caveats import epsilon_caveats
from protocol.data.spelling import list_name, listed, shown
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.evaluation import evaluates_mean
from protocol.experiment.site_policy.checks import file_hash, restricted_features
from protocol.stored.site_protections import Protections, SiteTerms
from protocol.wire.messages.from_device import CONSENSUS_SAMPLE


def describe(preview: Preview) -> str:
    """Return what a run would read and disclose, in sections."""
    welcome = preview.welcome
    sections = {
        "This site would use": list(_inputs(preview)),
        "The coordinator would get, before training": list(_statistics(preview)),
        "The coordinator would get, during and after training": list(_reports(preview)),
        "Other sites would get": list(_exchange(preview)),
        "Terms that need no policy": list(describe_terms(preview)),
        "Warnings": list(_warnings(preview)),
    }
    lines = [f"Dry run of {welcome.run_id} as device {welcome.device}. None of the following was sent."]
    for title, entries in sections.items():
        if entries:
            lines += ["", f"{title}:", *(f"  {entry}" for entry in entries)]
    if preview.why_unread:
        lines += ["", preview.why_unread]
    if preview.policy:
        lines += ["", "The site policy accepts this experiment."]
    return "".join(f"{shown(line, len(line))}\n" for line in lines)


def _inputs(preview: Preview) -> Iterator[str]:
    experiment = preview.experiment
    for key, file in preview.files.items():
        yield f"{key}: {file}"
    for file in preview.code:
        yield f"custom code: {file} ({file_hash(file)})"
    if "downloads" in restricted_features(experiment):
        yield f"a download: {experiment.model.name or experiment.data.encoder_model or experiment.data.kind}"
    if preview.data and preview.data.found.label_columns:
        yield f"label: {listed(preview.data.found.label_columns)}"
        found = [column.name for column in preview.data.summary.columns]
        names = list(dict.fromkeys(map(list_name, found))) if experiment.data.has_encoder else found
        names = names or list(experiment.data.text_columns)
        yield f"columns: {listed(names, len(names))}"


def _statistics(preview: Preview) -> Iterator[str]:
    if not preview.has_coordinator:
        return
    yield "host name, process ID, address, a GPU's name and UUID, and the size and hashes of the model"
    if preview.data:
        counts = preview.data.summary
        hashed = "a hash of the data" + " with a key that stays here" * preview.experiment.hides_statistics
        yield f"{counts.num_train:,} training rows, {counts.num_test:,} test rows, and {hashed}"
    if preview.summary and _has_dictionary(preview):
        yield "the names of the declared columns, and none of their values or statistics (data dictionary)"
    elif preview.summary and preview.experiment.hides_statistics:
        yield "the shapes of samples and labels, and none of their statistics (privacy)"
        if classes := [str(label) for label, _ in preview.summary.labels.values]:
            yield f"classes, without their counts: {listed(classes, len(classes))}"
    elif summary := preview.summary:
        about = "about " * bool(summary.labels.min_count)
        if summary.labels.values:
            yield f"classes: {_counted(summary.labels.values, about)}"
        if summary.train_classes:
            yield f"classes of the training rows: {_counted(summary.train_classes, about)}"
        if summary.labels.offsets:
            yield f"approximate mean of the labels: {listed(map(str, summary.labels.offsets))}"
        for moments in (one for one in summary.label_moments if not one.is_withheld):
            deviation = sqrt(moments.squares / summary.num_train)
            yield f"label: mean {moments.mean:.6g}, standard deviation {deviation:.6g}"
        if names := summary.input_names + summary.output_names:
            yield f"names of inputs and outputs: {listed(names, len(names))}"
        if summary.pixels or summary.integers:
            yield f"statistics of the samples: {summary.pixels or summary.integers}"
        if summary.form.is_normalised:
            yield "the fact that the test images are normalised"
        for column in summary.columns:
            yield f"column {column.name}: {_values(column)}"
        if not _keeps_texts(preview):
            yield from (f"note: {line}" for line in summary.notes)


def _values(column: ColumnCounts) -> str:
    if column.is_withheld:
        return "only its name and type"
    cells = f"{column.num_filled:,} filled and {column.num_missing:,} missing cells"
    if column.categories:
        return f"{_counted(column.categories)}; {cells}"
    if column.kind in ("categories", "hashed") or not column.num_filled:
        return f"no values; {cells}"
    deviation = sqrt(column.moments.squares / column.num_filled)
    unit = " (days since 1970)" if column.kind == "dates" else ""
    return f"mean {column.moments.mean:.6g}{unit}, standard deviation {deviation:.6g}; {cells}"


def _counted(values: Sequence[tuple[object, int]], bound: str = "") -> str:
    return ", ".join(f"{value} ({bound}{size:,})" for value, size in values)


def _reports(preview: Preview) -> Iterator[str]:
    if not preview.has_coordinator:
        return
    experiment = preview.experiment
    min_count = preview.terms.min_count
    num_test = preview.data.summary.num_test if preview.data else max(min_count, MIN_TEST_ROWS)
    is_secure = experiment.aggregation.is_secure
    yield (
        "times and traffic"
        if (experiment.privacy.is_on and experiment.privacy.secret) or is_secure
        else "training losses, times and traffic"
    )
    if experiment.has_script:
        yield "all metrics that the script logs"
        if is_secure:
            yield "no training metrics of a callback (aggregation.secure)"
        elif min_count == 1:
            yield "with a callback, the metrics that the trainer logs during training, such as a reward"
        else:
            yield "no training metrics of a callback (min_count)"
    elif experiment.privacy.is_on and experiment.privacy.test_scores == "local":
        yield 'no test scores (privacy.test_scores = "local")'
    elif num_test < min_count:
        yield f"no test scores, since there are fewer than {min_count} test rows"
    elif experiment.classifies and num_test >= MIN_TEST_ROWS:
        limit = f", unless a class has fewer than {min_count} test rows" if min_count > 1 else ""
        yield f"test scores; labels, predictions and correct predictions counted per class{limit}"
    else:
        yield "test scores"
    if experiment.validation.is_on and not is_secure:
        yield f"validation losses{_validation_limit(preview)}"
    if experiment.has_verdict and num_test >= max(min_count, MIN_TEST_ROWS):
        limit = (
            f", unless a class has fewer than {min_count} test rows"
            if min_count > 1 and experiment.classifies
            else ""
        )
        yield f"test scores of a constant and of the personal models, which themselves stay here{limit}"
    if experiment.runtime.site_files == "local":
        yield 'no parameters (runtime.site_files = "local")'
    else:
        yield f"up to {CONSENSUS_SAMPLE:,} parameters in each round"
        if evaluates_mean(experiment):
            yield "all shared parameters at each evaluation"
        if not experiment.is_evaluation:
            yield (
                "the model without model.local, and the shared parameters of its checkpoints"
                if experiment.model.local and preview.terms.keeps_personalised
                else "the whole model and its checkpoints, with the optimiser's state"
            )
        if experiment.has_script:
            yield "the model's configuration, and a Trainer's tokenizer with its whole vocabulary"
        has_sample = experiment.has_language_model or is_custom(experiment.task.kind)
        if has_sample and preview.welcome.device == 0 and not preview.terms.keeps_samples:
            yield "sample.txt, which may quote test samples"
    if _keeps_texts(preview):
        yield "no texts of errors and warnings"
    else:
        yield "the texts of errors and warnings, which may quote paths and, from custom code, values"


def _exchange(preview: Preview) -> Iterator[str]:
    experiment = preview.experiment
    yield "this site's address and number of samples"
    yield "an identifier of its host, which shows whether sites share one"
    is_hidden = _has_dictionary(preview) or experiment.hides_statistics
    if preview.summary and preview.summary.is_local and not is_hidden:
        yield "the categories and classes above, and the statistics pooled over all sites"
    if experiment.aggregation.kind == "none":
        return
    summed = ""
    if experiment.aggregation.is_secure:
        min_sites = preview.policy and preview.policy.min_sites
        sites = f"at least {min_sites}" if min_sites else f"all {experiment.devices}"
        summed = f", only as a sum over {sites} sites"
        yield "the first model, and the common model of a round if they restart"
    yield f"the parameters in each round{summed}" + (
        ", without model.local" if experiment.model.local else ""
    )
    if experiment.has_script:
        yield from _comparisons(preview)
    if experiment.validation.is_on:
        yield f"the change of the validation loss{summed}{_validation_limit(preview)}"
    if experiment.has_final_rounds:
        yield f"the parameters in final rounds that also train on held-out rows{summed}"
    yield describe_privacy(preview)


def _comparisons(preview: Preview) -> Iterator[str]:
    """Yield what a script tells its neighbours before the first exchange."""
    yield "with a callback, the planned number of steps, from which the size of the data may follow"
    yield "hashes of the tokenizer's vocabulary and of the labels in the model's configuration"
    if not preview.experiment.aggregation.is_secure:
        yield "a few sums of any weights that the script loads after hearsay.join"


def _validation_limit(preview: Preview) -> str:
    min_count = preview.terms.min_count
    return f", unless there are fewer than {min_count} validation rows" if min_count > 1 else ""


def _warnings(preview: Preview) -> Iterator[str]:
    yield from cautions(preview.experiment, preview.policy)
    if max_bytes := preview.experiment.log.max_site_bytes:
        yield f"log.max_site_bytes deletes this site's earlier models and logs beyond {max_bytes:,} bytes"
    if preview.data:
        sent = preview.summary.warnings if preview.summary else ()
        yield from dict.fromkeys((*preview.data.summary.warnings, *sent))
    yield from _rare_classes(preview)
    yield from privacy_warnings(preview)


def _rare_classes(preview: Preview) -> Iterator[str]:
    """Warn of withheld classes that may stop the run."""
    summary = preview.summary
    if summary is None or preview.data is None:
        return
    sent = dict(summary.labels.values)
    withheld = [str(label) for label, _ in preview.data.summary.labels.values if label not in sent]
    are_declared = preview.experiment.data.classes or preview.welcome.start_schema
    if (sent or summary.labels.min_count) and withheld and not are_declared:
        yield (
            f"min_count withholds the classes {listed(withheld)}; this site refuses the run unless another "
            "site or data.classes names them, or their rows are removed"
        )


def _has_dictionary(preview: Preview) -> bool:
    """Return whether the site reads a table of its own by a data dictionary."""
    return preview.data is not None and has_own_dictionary_table(preview.data)


def _keeps_texts(preview: Preview) -> bool:
    return preview.policy is not None and preview.policy.messages == "local"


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
    return epsilon_caveats(preview.experiment, preview.welcome.start_schema, [preview.data.summary.num_train])


def describe_terms(preview: Preview) -> Iterator[str]:
    """Yield the terms that the site's policy, if it has one, does not replace."""
    if preview.terms == Terms.of_policy(preview.policy):
        yield "none, since this site began the run with Hearsay 0.10 or earlier"
        return
    if preview.terms.confines_files:
        yield f"data and code come only from {preview.experiment.folder}, including its links"
    if preview.terms.min_count > 1 and not preview.experiment.has_script:
        yield f"no category, class, mean or score of fewer than {preview.terms.min_count} rows leaves"
    yield "generated samples, and the tensors of model.local with their optimiser's state, stay here"
    if preview.policy is None:
        yield "attacks, injected faults, and private training with privacy.secret = false are refused"
    if preview.folder is None:
        yield "with --folder, the site refuses later runs with less protection than this one"
        return
    yield "a run with less protection than an earlier one is refused until hearsay approve --terms"
    if required := SiteTerms.read(preview.folder).required.lost_in(Protections()):
        yield f"earlier runs had {' and '.join(required)}"
