"""Checks across sections: numbers that must fit, and missing settings. Exclusions are in traits.py."""

from collections.abc import Iterator

from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.base.per_device import PerDevice
from protocol.experiment.base.refusal import Refusal
from protocol.experiment.base.site_files import is_per_device
from protocol.experiment.checks.attacks import check_attacks
from protocol.experiment.checks.changing import check_changing_graph
from protocol.experiment.checks.compression import check_mixing_step
from protocol.experiment.checks.private_data import check_private_data
from protocol.experiment.checks.secure import check_secure
from protocol.experiment.checks.trace import check_trace
from protocol.experiment.checks.traits import PARTS, find_unmet_needs
from protocol.experiment.unchecked import UncheckedExperiment

MAX_CROSSINGS = 1000
"""Maximum number of times that a device may cross the area between two rounds."""
MAX_PAIRED_DEVICES = 4096
"""Largest number of devices for what needs a matrix with all pairs of them."""


def find_conflicts(experiment: UncheckedExperiment) -> Iterator[Refusal | str]:
    """Yield an error message for each valid value that other settings rule out."""
    unmet = list(find_unmet_needs(experiment))
    if refused := [refusal for refusal in unmet if refusal.is_of_script]:
        yield from refused
        return  # other checks would advise settings that a script cannot have
    if experiment.is_evaluation and not experiment.model.start_from:
        yield "rounds = 0: evaluates a finished model; name its run in model.start_from, or use 1 or more"
    yield from _check_graph(experiment)
    yield from check_changing_graph(experiment)
    if experiment.devices > MAX_PAIRED_DEVICES:
        yield from _check_pairs(experiment)
    yield from _check_model(experiment)
    yield from _check_table(experiment)
    yield from check_private_data(experiment)
    yield from _check_task(experiment)
    if experiment.data.kind == "synthetic" and experiment.data.num_samples < 2 * experiment.data.num_classes:
        yield (
            f"data.num_samples = {experiment.data.num_samples}: must be at least "
            f"{2 * experiment.data.num_classes}, two for each of {experiment.data.num_classes} classes"
        )
    num_training = experiment.devices - experiment.aggregation.num_base_stations
    if experiment.data.clients == "all":
        if experiment.data.partition != "groups":
            yield 'data.clients = all: needs data.partition = "groups"; set that, or a number of clients'
    elif 0 < experiment.data.clients < num_training:
        yield (
            f"data.clients = {experiment.data.clients}: too few for the {num_training} devices that each "
            "stand in for one in a round; raise it, or lower devices"
        )
    yield from _check_list_lengths(experiment)
    yield from _check_mobility(experiment)
    yield from check_trace(experiment)
    yield from _check_adaptive_steps(experiment)
    yield from check_secure(experiment)
    yield from unmet
    training = experiment.training
    if training.lists_steps and not training.fewest_local_steps:
        yield "training.local_steps: each number of the list must be at least 1"
    if not (unmet or training.local_epochs) and experiment.overlap_steps > training.fewest_local_steps:
        yield Refusal(
            f"aggregation.overlap_steps = {experiment.overlap_steps}: an exchange must end within the next "
            f"round; use at most training.local_steps = {training.fewest_local_steps}, or raise that",
            keys=("training.local_steps",),
        )
    yield from check_mixing_step(experiment)
    yield from _check_gpus(experiment)
    yield from _check_wall_time(experiment)
    yield from _check_faults(experiment)
    yield from check_attacks(experiment)
    yield from _check_fleet_changes(experiment)


def find_hazards(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield the conflicts that a site checks itself, since they would void its privacy or secure sums."""
    protective = [part for part in PARTS if part.key.startswith(("privacy.", "aggregation.secure"))]
    needed = {trait for part in protective if part.is_in(experiment) for trait in part.needs}
    yield from (one.message for one in find_unmet_needs(experiment) if one.unmet in needed)
    yield from experiment.privacy._conflicts()
    yield from check_secure(experiment)
    yield from _check_list_lengths(experiment)


def _check_graph(experiment: UncheckedExperiment) -> Iterator[str]:
    graph, n, num_servers = experiment.graph, experiment.devices, experiment.aggregation.num_servers
    if num_servers > n:
        yield f"aggregation.clusters = {num_servers}: each needs an edge server; set at most the {n} devices"
    elif (num_relays := experiment.aggregation.num_relays) >= n:
        yield f"aggregation.relays = {num_relays}: leaves no device with data; set at most {n - 1}"
    elif num_servers and (least := 2 * experiment.aggregation.num_base_stations) > n:
        yield f"aggregation.server_trains = false: each server needs a client; set devices to {least} or more"
    n, devices = (num_servers, "edge servers") if num_servers > 1 else (n, "devices")
    if graph.kind == "torus":
        rows = graph.torus_rows(n)
        if rows < 2 or n % rows:
            yield (
                f"graph.kind = torus: {n} {devices} do not fill a grid of two rows or more; "
                f"change graph.rows or {'aggregation.clusters' if num_servers > 1 else devices}"
            )
    if graph.kind in ("watts_strogatz", "expander") and graph.degree >= n:
        yield f"graph.degree = {graph.degree}: must be below the {n} {devices}"
    elif graph.kind == "watts_strogatz" and graph.degree % 2:
        yield (
            f"graph.degree = {graph.degree}: must be even for graph.kind = watts_strogatz; use "
            f"{graph.degree - 1} or {graph.degree + 1}"
        )
    elif graph.kind == "expander" and graph.degree * n % 2:
        yield (
            f"graph.degree = {graph.degree}: no regular graph of {n} {devices} has an odd degree; "
            f"use an even degree or an even number of {devices}"
        )
    if graph.kind == "edges" and not graph.file:
        yield "graph.kind = edges: needs graph.file"


def _check_pairs(experiment: UncheckedExperiment) -> Iterator[Refusal | str]:
    """Refuse settings that need a matrix with all pairs of devices."""
    most = f"supports at most {MAX_PAIRED_DEVICES:,} devices, since it needs a matrix of all pairs"
    radio = experiment.radio
    if experiment.aggregation.is_scheduled:
        yield Refusal(
            f"aggregation.kind = {experiment.aggregation.kind}: {most}; use gossip",
            keys=("aggregation.kind",),
        )
    if experiment.graph.kind in ("expander", "complete") or experiment.graph.has_edges_by_round:
        yield Refusal(
            f"graph.kind = {experiment.graph.kind}: {most}; use fewer, or the fixed graph watts_strogatz",
            keys=("graph.kind",),
        )
    elif experiment.policy.is_active:
        yield f"policy.kind = {experiment.policy.kind}: {most}; leave it out"
    elif experiment.budget.recharges:
        yield f"budget.harvest_joules: {most}; leave it out"
    elif experiment.links_change:
        yield f"graph.sleep_share = {experiment.graph.sleep_share:g}: {most}; leave it out"
    if radio.senses_power:
        yield Refusal(f"radio.sensing = power: {most}; use graph", keys=("radio.sensing",))
    elif radio.kind == "analog":
        yield f"radio.kind = analog: {most}; use digital"
    elif radio.kind == "digital" and radio.snr == "geometry" and radio.interference != "none":
        yield f"radio.interference = {radio.interference}: {most}; use none"


def _check_faults(experiment: UncheckedExperiment) -> Iterator[str]:
    for fault in experiment.fault:
        highest = max((*fault.devices, *fault.neighbours))
        if highest >= experiment.devices:
            yield f"fault.devices = {highest}: the last device is {experiment.devices - 1}"
        if fault.round >= experiment.rounds:
            yield f"fault.round = {fault.round}: the last round is {experiment.rounds - 1}"


def _check_gpus(experiment: UncheckedExperiment) -> Iterator[str]:
    gpus = experiment.resources.gpus
    if isinstance(gpus, tuple) and len(set(gpus)) < len(gpus):
        yield f"resources.gpus = {list(gpus)}: lists a GPU twice; list each once"


def _check_wall_time(experiment: UncheckedExperiment) -> Iterator[str]:
    runtime = experiment.runtime
    if experiment.device.compute != "wall":
        return
    if runtime.clock == "virtual":
        yield 'device.compute = wall: needs runtime.clock = "paced"; set that, or use measured'
    elif runtime.time_scale < 1:
        yield (
            f"runtime.time_scale = {runtime.time_scale:g}: must be at least 1 with device.compute = wall, "
            "since steps cannot take less time than they really do"
        )
    elif runtime.time_scale > 1 and experiment.overlap_steps:
        yield (
            f"runtime.time_scale = {runtime.time_scale:g}: must be 1 with device.compute = wall and "
            "aggregation.overlap_steps, since steps cannot be slowed down during an exchange"
        )


def _check_fleet_changes(experiment: UncheckedExperiment) -> Iterator[str]:
    data, number = experiment.data, experiment.runtime.start_devices
    if number > experiment.devices:
        yield f"runtime.start_devices = {number}: must be at most the {experiment.devices} devices"
    remedy = "write {device} in data.file, or leave it out"
    if data.allow_new_rows and not (is_per_device(data.file) or is_custom(data.kind)):
        yield f"data.allow_new_rows = true: needs data on each device; {remedy}"
    if data.schema_from and data.kind != "table":
        yield "data.schema_from: needs a table; leave it out"


def _check_adaptive_steps(experiment: UncheckedExperiment) -> Iterator[str]:
    training, device = experiment.training, experiment.device
    if device.frequency == "deadline" and not {"seconds", "run_seconds"} & set(experiment.budget.limited):
        yield ("device.frequency = deadline: needs a deadline; set budget.seconds or budget.run_seconds")
    has_budget = experiment.budget.limited or experiment.budget.recharges  # a trait refuses batteries
    if training.is_fitted and not has_budget:
        yield "training.step_rule = fitted: needs a budget to spend; set budget.joules or budget.seconds"
    elif training.is_adaptive and not has_budget and experiment.theory.constants is None:
        yield (
            "training.local_steps = adaptive: needs a limit; set a [budget], or all of "
            "theory.smoothness, gradient_variance, heterogeneity and initial_gap"
        )


def _check_list_lengths(experiment: UncheckedExperiment) -> Iterator[str]:
    per_device: dict[str, PerDevice | str] = {
        "training.local_steps": experiment.training.local_steps,
        "device.cpu_hz": experiment.device.cpu_hz,
        "device.cycles_per_sample": experiment.device.cycles_per_sample,
        "device.switched_capacitance": experiment.device.switched_capacitance,
        "radio.tx_power_dbm": experiment.radio.tx_power_dbm,
        "budget.joules": experiment.budget.joules,
        "budget.harvest_joules": experiment.budget.harvest_joules,
        "budget.capacity_joules": experiment.budget.capacity_joules,
        "budget.seconds": experiment.budget.seconds,
    }
    for key, quantity in per_device.items():
        if isinstance(quantity, tuple) and len(quantity) != experiment.devices:
            yield (
                f"{key}: lists {len(quantity)} numbers for {experiment.devices} devices; "
                f"expected one for each"
            )


def _check_model(experiment: UncheckedExperiment) -> Iterator[str]:
    model, side = experiment.model, experiment.data.image_side
    if model.kind == "vit" and side is not None and side % model.patch_size:
        yield (f"model.patch_size = {model.patch_size}: must divide the side of an image, {side} pixels")
    if model.kind == "vit" and model.width % model.heads:
        yield f"model.heads = {model.heads}: must divide model.width = {model.width}"
    if model.is_pretrained and not model.name:
        yield "model.kind = pretrained: needs model.name, a model of the Hugging Face Hub or a folder"
    if model.is_pretrained and model.folder and model.revision:
        yield f"model.revision = {model.revision}: a folder has no revisions; leave it out"
    quadratic = {
        "data.kind": experiment.data.kind == "quadratic",
        "model.kind": model.kind == "vector",
        "task.kind": experiment.task.kind == "quadratic",
    }
    if any(quadratic.values()) and not all(quadratic.values()):
        yield (
            "data.kind = quadratic, model.kind = vector, task.kind = quadratic: must be used together; set "
            f"{' and '.join(key for key, is_so in quadratic.items() if not is_so)}, too"
        )


def _check_task(experiment: UncheckedExperiment) -> Iterator[str]:
    if experiment.task.kind == "distillation" and not experiment.task.teacher:
        yield "task.kind = distillation: needs task.teacher, the folder of a run that solves problems"
    if experiment.data.kind != "problems":
        return
    if not experiment.data.file:
        yield "data.kind = problems: needs data.file, JSON Lines of prompts and answers"
    if not experiment.task.has_problems:
        yield "data.kind = problems: needs task.kind = solutions, grpo or distillation"


def _check_table(experiment: UncheckedExperiment) -> Iterator[Refusal | str]:
    data = experiment.data
    if data.kind in ("image_folder", "leaf") and not data.file:
        yield f"data.kind = {data.kind}: needs data.file, the folder with the samples"
    if data.image_range and not (len(data.image_range) == 2 and data.image_range[0] < data.image_range[1]):
        yield f"data.image_range = {list(data.image_range)}: expected two increasing values, as in [0, 4095]"
    if "{device}" in data.test_file and "{device}" not in data.file:
        yield "data.test_file: names {device}, and data.file does not; name it in both, or in data.file only"
    if data.test_by == "time" and not data.time:
        yield "data.test_by = time: needs data.time, the column of a table with the time of each row"
    if data.holdout and not experiment.rounds:
        yield "data.holdout: an evaluation (rounds = 0) scores the test set; leave this setting out"
    yield from _check_encoder(experiment)
    if data.kind != "table":
        return
    if not data.file:
        yield "data.kind = table: needs data.file, such as a CSV file"
    if len(data.text_columns) not in (1, 2):
        yield "data.text: expected the name of a column, or a list of two"
    if data.partition == "groups" and not data.group:
        yield "data.partition = groups: needs data.group, the column with the group of each sample"


def _check_encoder(experiment: UncheckedExperiment) -> Iterator[Refusal | str]:
    data = experiment.data
    if not data.has_encoder:
        return
    if data.encoder == "pretrained" and not data.encoder_model:
        yield "data.encoder = pretrained: needs data.encoder_model, a name on Hugging Face or a folder"
    if data.kind == "image_folder" and data.encoder in ("signal", "hashing"):
        yield f"data.encoder = {data.encoder}: takes no images; name a pretrained one in data.encoder_model"
    if experiment.model.kind in ("cnn", "resnet20", "vit", "deepseek", "pretrained"):
        yield Refusal(
            f"data.encoder: gives vectors, which model.kind = {experiment.model.kind} does not take; set "
            "model.kind = tabular, or data.encoder = none",
            keys=("data.encoder", "model.kind"),
        )
    if data.encoder != "signal" and set(data.text_columns) & set(data.label_columns):
        yield "data.text: is also data.label; name the column of the texts"


def _check_mobility(experiment: UncheckedExperiment) -> Iterator[str]:
    walked_m = experiment.mobility.speeds_m_s[1] * experiment.mobility.round_s
    if experiment.mobility.kind == "random_waypoint" and walked_m > MAX_CROSSINGS * experiment.graph.area_m:
        yield (
            f"mobility.round_s = {experiment.mobility.round_s:g}: devices of up to "
            f"{experiment.mobility.speeds_m_s[1]:g} m/s would cross an area of "
            f"{experiment.graph.area_m:g} m more than {MAX_CROSSINGS:,} times between two rounds; lower it"
        )
