"""Plans a run again over each of several radio profiles."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

from coordinator.launch.describe import describe
from hearsay.planning.plan import Plan, make_plan
from hearsay.planning.profile_costs import ComparedProfiles, ProfileCosts
from hearsay.planning.script_plan import ScriptSize
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive
from protocol.experiment.files.profiles.catalogue import FAMILIES, KEY, built_in, find_profile
from protocol.experiment.files.toml_file import load
from protocol.experiment.files.toml_text import TomlSource
from protocol.wire.node_calls import Description

MAX_DEVICES_UNASKED = 32
"""With more devices the comparison would hold up a plan."""


def profiles_named(text: str | None, experiment: Experiment) -> list[str]:
    """Parse --profiles; raises BadInput."""
    if text is None:
        is_digital = experiment.radio.kind == "digital" and not inactive(experiment, KEY)
        return list(FAMILIES) if is_digital and 1 < experiment.devices <= MAX_DEVICES_UNASKED else []
    if text == "none":
        return []
    if text == "all":  # some have two names
        return list({profile.title: name for name, profile in built_in().items()}.values())
    names = list(dict.fromkeys(name.strip() for name in text.split(",")))
    for name in names:
        find_profile(name, (Path(),), "--profiles")
    return names


def parse_battery_wh(text: str) -> float:
    """Parse --battery-wh; raises BadInput."""
    try:
        battery_wh = float(text)
    except ValueError:
        battery_wh = 0.0
    if not 0 < battery_wh < 1e12:
        raise BadInput(f"--battery-wh {text}: expected watt-hours above 0, as in 0.675 for 225 mAh at 3 V")
    return battery_wh


def plan_with_profiles(
    experiment: Experiment,
    file: TomlSource,
    overrides: Sequence[str],
    names: Sequence[str],
    *,
    battery_wh: float,
    source: str = "[theory] of the experiment",
    script: ScriptSize | None = None,
) -> Plan:
    """Plan an experiment that was loaded from a file with overrides, and its costs over some profiles.

    script: needed if the devices are scripts.
    """
    described: list[Description] = []
    if script is not None:
        experiment = experiment.model_copy(update={"rounds": script.rounds})
        described.append(script.describe(experiment))

    def describe_once(first: Experiment) -> Description:  # model and data do not depend on the radio
        if not described:
            described.append(describe(first))
        return described[0]

    plan = make_plan(experiment, source=source, describer=describe_once)
    if not names:
        return plan
    costs = tuple(_costs(name, experiment, file, overrides, describe_once, battery_wh) for name in names)
    return plan.model_copy(update={"profiles": ComparedProfiles(battery_wh=battery_wh, costs=costs)})


def _costs(
    name: str,
    planned: Experiment,
    file: TomlSource,
    overrides: Sequence[str],
    describer: Callable[[Experiment], Description],
    battery_wh: float,
) -> ProfileCosts:
    radio = [f"{KEY}={json.dumps(name, ensure_ascii=False)}", "radio.kind=digital"]
    try:
        # The constants of the bounds may have been measured since the file was read.
        known = {"theory": planned.theory, "rounds": planned.rounds}
        experiment = load(file, overrides, radio, notes=False).model_copy(update=known)
        plan = make_plan(experiment, describer=describer, costs_only=True)
    except BadInput as error:
        return ProfileCosts(name=name, refused=str(error).removeprefix(f"{file} with --set: "))
    loss = plan.packet_loss_mean
    if loss is not None and plan.collided:
        loss += (1 - loss) * plan.collided
    return ProfileCosts.of(
        name, plan.run, experiment, sustained_s=plan.sustained_round_air_s, loss=loss, battery_wh=battery_wh
    )
