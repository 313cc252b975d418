"""The attackers of an experiment, and the settings that rule them out."""

from collections import Counter
from collections.abc import Iterator

from protocol.experiment.sections.attacks import Attack
from protocol.experiment.unchecked import UncheckedExperiment


def attackers(experiment: UncheckedExperiment) -> dict[int, Attack]:
    """Return device -> its attack, in the order of devices."""
    found = {device: attack for attack in experiment.attack for device in attack.devices}
    return {device: found[device] for device in sorted(found)}


def check_attacks(experiment: UncheckedExperiment) -> Iterator[str]:
    """Yield an error message for each attack that the other settings rule out."""
    named = Counter(device for attack in experiment.attack for device in attack.devices)
    if named and max(named) >= experiment.devices:
        yield f"attack.devices = {max(named)}: the last device is {experiment.devices - 1}"
    elif len(named) == experiment.devices:
        yield f"attack.devices: names all {experiment.devices} devices; leave at least one honest"
    if twice := [device for device, times in named.items() if times > 1]:
        yield f"attack.devices = {twice[0]}: is named twice; give each device one attack"
    if named and min(named) < experiment.aggregation.num_servers:
        yield f"attack.devices = {min(named)}: runs the server, whose model is scored; name another device"
