"""Loads the samples of a device in the encoding on which all devices of the run agree."""

from contextlib import AbstractContextManager
from dataclasses import dataclass, replace

from node.control.supervisor import Startup, Supervisor
from node.learning.global_state.device_globals import separate_variables
from node.learning.source import Share
from node.learning.task import Task, overrides
from node.lifecycle.connecting import Session
from node.site.few_rows import require_enough_rows, require_known_classes, require_second_site, unfit_scaling
from node.site.privacy_limits import check_epsilon
from node.site.statistics import (
    check_data,
    check_schema,
    describe_statistics,
    header_of,
    keyed_fingerprint,
    released_summary,
    sends_summary,
)
from node.workloads.data.changes import watch_of
from node.workloads.data.datasets import DeviceData, open_data, require_fit
from node.workloads.data.flipped import as_attacked
from node.workloads.data.leakage import warn_of_leakage
from protocol.components.loader import short
from protocol.data.private import agreed_schema
from protocol.data.schema import DataSummary, Schema
from protocol.data.stored import as_decoded, with_dictionary
from protocol.errors import BadInput, QuotingInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.evaluation import OWN_TEST_SETS, evaluates_mean
from protocol.experiment.experiment import Experiment
from protocol.host.notes import say, warn
from protocol.host.status import own_status
from protocol.wire.messages.from_coordinator import Welcome


@dataclass(frozen=True)
class AgreedData:
    """The samples of one device, with their statistics and the schema of the run."""

    share: Share
    summary: DataSummary
    schema: Schema
    watch: AbstractContextManager[None]
    """The context of the device's rounds, which warns if they change data that a worker shares."""


def load_agreed_data(session: Session[Supervisor], welcome: Welcome, task: Task) -> AgreedData:
    """Read the data, agree on their schema, and encode this device's share; raises BadInput."""
    experiment = welcome.experiment
    device = welcome.device
    before = welcome.data_before
    encodes_pixels = before is None or before.encoding.pixels is not None
    decoded = with_dictionary(as_decoded(experiment, before), welcome.start_schema)
    try:
        data = open_data(decoded, task.label_kind, device, encodes_pixels=encodes_pixels)
    except BadInput as error:
        # Only the readers of tables and image folders have a second text without the data.
        is_quoted = experiment.data.is_users and experiment.data.kind not in ("table", "image_folder")
        if is_quoted and session.place.is_site:
            raise QuotingInput(str(error), "the data cannot be used with these settings") from error
        raise
    if is_custom(experiment.data.kind) and not data.summary.is_local:
        # Before any wait: in a worker, only this device may have the variables that the function has set.
        separate_variables("opened", experiment)
    site_folder = session.place.folder if session.place.is_site else None
    if site_folder and experiment.hides_statistics and data.summary.is_local:
        keyed = keyed_fingerprint(data.summary.fingerprint, site_folder)
        data = replace(data, summary=data.summary.model_copy(update={"fingerprint": keyed}))
    summary = data.summary
    if session.place.policy:
        check_data(session.place.policy, data)
    if session.place.is_site and session.coordinator and before is None:
        require_second_site(summary, experiment, session.gate.terms.min_count)
    if summary.has_own_test and evaluates_mean(experiment):  # only a device knows this of a user's function
        raise BadInput(OWN_TEST_SETS)
    if session.place.policy and summary.is_local:  # a site that refuses sends no statistics
        check_epsilon(session.place.policy, welcome, session.place.folder, summary.num_train)
    schema = agree_on_data(session.supervisor, welcome, _summary_to_send(session, data))
    own_status().update(state="starting", detail="")
    _check_schema(session, data, schema)
    check_validation(experiment, task, schema)
    _warn_of_unknown_class_sizes(experiment, schema)
    for line in unfit_scaling(summary, schema):
        warn(line)
    share = as_attacked(data.share(schema), experiment, schema.labels, device)
    if share.validation and summary.is_local:
        without_validation = summary.model_copy(update={"num_train": len(share.train)})
        require_enough_rows(without_validation, session.gate.terms.min_count)
    if experiment.is_evaluation and before:
        warn_of_leakage(data, share, before)
    if not summary.is_local:  # in a worker, only the first device has called a custom function for them
        separate_variables("loaded", experiment)
    return AgreedData(share, summary, schema, watch_of(data))


def _check_schema(session: Session[Supervisor], data: DeviceData, schema: Schema) -> None:
    if session.place.policy:
        check_schema(session.place.policy, data, schema)
    require_known_classes(data.summary, schema, data.experiment, session.gate.terms.min_count)


def _warn_of_unknown_class_sizes(experiment: Experiment, schema: Schema) -> None:
    if experiment.task.balances_decisions and not schema.class_shares:
        warn(
            "task.decision_rule = balanced has no effect, since the schema lacks "
            "the sizes of the classes; list task.class_weights instead"
            + ', or give the label "shares" in the dictionary'
            * bool(schema.dictionary)
        )


def _summary_to_send(session: Session[Supervisor], data: DeviceData) -> DataSummary:
    """Return the statistics that may leave the device, once the names of its columns are accepted."""
    experiment = data.experiment
    min_count = session.gate.terms.min_count
    if session.coordinator is None:  # they are only compared with the schema, on this host
        require_enough_rows(data.summary, min_count)
        return data.summary
    fixed = None
    own_status().update(state="waiting", detail="for the data of the other sites")
    # Data that are called common may still differ between sites, so their hashes are compared first.
    is_common = experiment.data.is_users and not data.summary.is_local
    if is_common or experiment.data.kind == "table" or is_custom(experiment.data.kind):
        fixed = session.coordinator.offer_header(header_of(data), experiment.runtime.join_wall_s)
    if fixed:
        _check_schema(session, data, fixed)
    summary = released_summary(data, fixed, min_count)
    warnings = tuple(dict.fromkeys((*data.summary.warnings, *summary.warnings)))
    is_remote = session.place.is_site or session.place.parts is not None
    if not is_remote:  # in a local run, all data belong to the same user
        return summary.model_copy(update={"warnings": warnings})
    if experiment.data.is_users and sends_summary(experiment, data.device, summary):
        for line in warnings:
            say(f"warning: {line}")
        say(f"sending to the coordinator: {describe_statistics(summary, data)}")
    return summary


def agree_on_data(control: Startup, welcome: Welcome, summary: DataSummary) -> Schema:
    """Return the schema of the run; for data of each device, the coordinator makes it of all summaries."""
    experiment = welcome.experiment
    if sends_summary(experiment, welcome.device, summary):
        control.send_summary(summary)
    if summary.is_local:
        return control.wait_for_schema(experiment.runtime.join_wall_s)
    if (before := welcome.data_before) and experiment.is_evaluation:
        require_fit(summary, before.encoding, experiment)
        return before.encoding
    if before and before.fingerprint(welcome.device) == summary.fingerprint:
        return before.encoding
    if welcome.start_schema:
        require_fit(summary, welcome.start_schema, experiment)
        return welcome.start_schema.model_copy(update={"num_train": summary.num_train, "class_weights": ()})
    return agreed_schema([summary], as_decoded(experiment, before))


def check_validation(experiment: Experiment, task: Task, schema: Schema) -> None:
    """Raise BadInput if the task or the labels rule out what `[validation]` asks for."""
    if experiment.validation.is_on and overrides(task, "batches"):
        raise BadInput(
            f"validation.fraction: needs a loss of stored samples, and task.kind = "
            f"{short(experiment.task.kind)} makes its own batches; set validation.fraction = 0"
        )
    if experiment.has_verdict and schema.labels.kind == "tokens":
        raise BadInput(
            f"validation.verdict: needs one class for each sample, and the labels are "
            f"{schema.labels.meaning}; set validation.verdict = false"
        )
