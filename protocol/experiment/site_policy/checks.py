"""Checks an experiment against a site policy, before any data are read or any code is imported."""

from collections.abc import Mapping
from hashlib import sha256
from math import inf
from os.path import lexists, realpath
from pathlib import Path

from protocol.components.imports import imported_files
from protocol.components.loader import file_of, short
from protocol.experiment.base.site_files import is_per_device, moved_name, of_device
from protocol.experiment.evaluation import reads_only_test_file
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import custom_components, device_parts
from protocol.experiment.files.inactive import value_of
from protocol.experiment.files.site_paths import EARLIER_MODELS, is_in_folder
from protocol.experiment.files.toml_file import files_of_devices, files_read
from protocol.experiment.sections.privacy import Privacy
from protocol.experiment.site_policy.policy import RestrictedData, SitePolicy, default_refusal, refusal
from protocol.experiment.site_policy.requirements import as_text, read_requirements
from protocol.host.progress import report_progress

_BLOCK_BYTES = 2**22
_WITHOUT_PRIVACY = {
    "privacy.secret": False,
    "privacy.statistics": "coordinator",
    "privacy.test_scores": "coordinator",
}
"""What holds in a run that is not private, whatever the defaults of these settings promise."""


def files_of_site(experiment: Experiment, device: int, *, has_coordinator: bool) -> dict[str, Path]:
    """Return the files and folders that a site reads, apart from code, by setting."""
    named = files_of_devices(experiment) if has_coordinator else files_read(experiment)
    unread = set(custom_components(experiment))
    if reads_only_test_file(experiment, device):
        unread.add("data.file")
    unread.update(key for key in EARLIER_MODELS if key in named and not lexists(named[key]))
    return {key: Path(of_device(file, device)) for key, file in named.items() if key not in unread}


def code_files(components: Mapping[str, str]) -> list[Path]:
    """Return the files of custom components and the user's files that they import, without importing any."""
    named = [file for name in components.values() if (file := file_of(name))]
    imported = [other for file in named for other in imported_files(file).values()]
    return list(dict.fromkeys(named + imported))


def file_hash(file: Path) -> str:
    """Return the hash of a file as a site policy has it; empty for a folder or an unreadable file."""
    digest = sha256()
    try:
        if not file.is_file():
            return ""
        with file.open("rb") as stream:
            while block := stream.read(_BLOCK_BYTES):
                report_progress()
                digest.update(block)
    except OSError:
        return ""
    return f"sha256:{digest.hexdigest()}"


def restricted_features(experiment: Experiment) -> list[str]:
    """Return the features of an experiment that a site policy has to list in `allow`."""
    network = experiment.pretrained_network
    is_used = {
        "attack": bool(experiment.attack),
        "fault": bool(experiment.fault),
        "downloads": experiment.data.is_downloaded or bool(network and not network.folder),
        "log.max_site_bytes": experiment.log.max_site_bytes > 0,
    }
    return [name for name in is_used if is_used[name]]


def check_settings(policy: SitePolicy, experiment: Experiment) -> None:
    """Raise PolicyRefusal for settings that the policy forbids, or under which it cannot be enforced."""
    requirements = read_requirements(policy.require)
    unmet = []
    for requirement in requirements:
        value = value_of(experiment, requirement.setting)
        if not experiment.privacy.is_on:
            value = _WITHOUT_PRIVACY.get(requirement.setting, value)
        # An evaluation exchanges nothing, and ignores the settings of aggregation.
        is_moot = experiment.is_evaluation and requirement.setting == "aggregation.secure"
        if not (is_moot or requirement.is_met_by(value)):
            unmet.append(f"{requirement.setting} must be {requirement}")
    if unmet:
        raise refusal("require", "; ".join(unmet))
    num_summed = experiment.devices if experiment.aggregation.is_secure else 0
    if num_summed < (policy.min_sites or 0) and not experiment.is_evaluation:
        raise refusal(
            "min_sites", f"it needs aggregation.secure = true, and {policy.min_sites} or more devices"
        )
    for feature in restricted_features(experiment):
        if feature not in policy.allow:
            remedy = f"to accept that, set allow = {as_text([*policy.allow, feature])}"
            raise refusal("allow", f"the experiment uses {feature}", remedy)
    _check_privacy(policy, experiment, {one.setting for one in requirements})
    data = experiment.data
    if policy.columns is not None and (data.is_users or data.file):
        if data.kind != "table" or not is_per_device(data.file):
            raise refusal("columns", 'it needs data.kind = "table", and {device} in data.file')
        if data.columns and all(one.setting != "data.columns" for one in requirements):
            remedy = 'if the names are right, add "data.columns" to [require]'
            raise refusal("columns", "data.columns could give any column an allowed name", remedy)


def _check_privacy(policy: SitePolicy, experiment: Experiment, required: set[str]) -> None:
    """Raise PolicyRefusal if the policy limits epsilon, and that of the experiment would mean nothing."""
    if min(policy.max_epsilon, policy.max_total_epsilon) == inf or experiment.is_evaluation:
        return
    rule = "max_epsilon" if policy.max_epsilon < inf else "max_total_epsilon"
    privacy = experiment.privacy
    if not privacy.is_on:
        raise refusal(rule, "the experiment has no differential privacy; set privacy.epsilon")
    if not privacy.secret:
        raise refusal(rule, "the noise follows from the seed; set privacy.secret = true")
    if privacy.delta > Privacy().delta and "privacy.delta" not in required:
        remedy = 'to accept a larger one, add "privacy.delta" to [require]'
        raise refusal(rule, f"privacy.delta must be at most {Privacy().delta:g}", remedy)


def check_default_settings(policy: SitePolicy | None, experiment: Experiment) -> None:
    """Raise PolicyRefusal for settings that a site accepts only if a policy asks for them."""
    for feature in ("attack", "fault"):
        if policy is None and feature in restricted_features(experiment):
            remedy = f'to accept that, join with a site policy that has allow = ["{feature}"]'
            raise default_refusal(f"the experiment has [[{feature}]]", remedy)
    required = {one.setting: one for one in read_requirements(policy.require if policy else {})}
    accepts_seed = "privacy.secret" in required and required["privacy.secret"].is_met_by(value=False)
    if has_seeded_noise(experiment) and not accepts_seed:
        raise default_refusal(
            "with privacy.secret = false, the noise follows from the seed; set it to true",
            'for a trial, join with a site policy that has "privacy.secret" = false in [require]',
        )
    data = experiment.data
    is_alone = experiment.can_start_with([0]) and not (policy and policy.min_count == 1)
    if is_alone and data.is_users and data.file and not is_per_device(data.file):
        raise default_refusal(
            "no second site shows that data.file is common to all; write {device} in its name",
            "for public data, join with a site policy that has min_count = 1",
        )
    privacy = experiment.privacy
    if privacy.is_on and privacy.secret and privacy.statistics != "local":
        raise default_refusal(
            "statistics would void the epsilon; leave out privacy.statistics", "only earlier runs may keep it"
        )


def has_seeded_noise(experiment: Experiment) -> bool:
    """Return whether a private run trains on the user's data with noise that others can compute."""
    has_own_data = experiment.data.is_users or bool(experiment.data.file)
    privacy = experiment.privacy
    return has_own_data and privacy.is_on and not privacy.secret and not experiment.is_evaluation


def check_working_folder(experiment: Experiment, files: Mapping[str, Path], device: int) -> None:
    """Raise PolicyRefusal unless each file is in the site's working folder, or linked into it."""
    named = files_read(experiment)
    for key, file in files.items():
        if not is_in_folder(file, Path(experiment.folder)):
            link = Path(experiment.folder, of_device(moved_name(named[key]), device))
            remedy = f"it is {file}; link to it from {link}, or list it in the files of a site policy"
            raise default_refusal(f"{key} names a file outside the site's working folder", remedy)


def check_files(policy: SitePolicy, files: Mapping[str, Path], device: int) -> None:
    """Raise PolicyRefusal unless each file, after following links, is a listed one or in a listed folder."""
    if policy.files is None:
        return
    allowed = [realpath(of_device(name, device)) for name in policy.files]
    for key, file in files.items():
        path = Path(realpath(file))
        if not any(map(path.is_relative_to, allowed)):
            private = f"it is {path}, and the policy lists {', '.join(allowed) or 'none'}"
            raise refusal("files", f"{key} names a file that is not listed", private)


def check_code(policy: SitePolicy, components: Mapping[str, str]) -> None:
    """Raise PolicyRefusal unless the policy has the hash of each file that some components would import."""
    approved = {digest.lower() for digest in policy.components.values()}
    for key, name in components.items():
        if file_of(name) is None:
            raise refusal("components", f"{key} = {name} is an installed module; use a file")
        for file in code_files({key: name}):
            if (digest := file_hash(file)) not in approved:
                private = f'after reviewing {file}, add "{file.name}" = "{digest}" to components'
                raise refusal("components", f"{key} = {short(name)} needs new or changed code", private)


def check_model(policy: SitePolicy, earlier: Experiment) -> None:
    """Raise PolicyRefusal if building the model of an earlier run needs code or files that are forbidden."""
    check_code(policy, device_parts(earlier))
    network = earlier.pretrained_network
    if network and network.folder:
        key = "model.name" if earlier.model.is_pretrained else "data.encoder_model"
        check_files(policy, {key: Path(network.folder)}, device=0)
    elif network and "downloads" not in policy.allow:
        raise refusal("allow", "the model of an earlier run uses downloads")


def with_allowed_columns(policy: SitePolicy, experiment: Experiment) -> Experiment:
    """Return the experiment whose tables are read without the columns that the policy does not list."""
    if policy.columns is None or experiment.data.kind != "table":
        return experiment
    data = RestrictedData(**dict(experiment.data), allowed_columns=tuple(policy.columns))
    return experiment.model_copy(update={"data": data})
