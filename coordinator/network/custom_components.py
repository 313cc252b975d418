"""Custom components that the coordinator calls itself: graph, path loss, fading and sinks."""

from collections.abc import Iterator
from contextlib import contextmanager

from protocol.components.loader import called_by_coordinator, check_options
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.custom_options import by_section, custom_components, options_of

_DEVICES_ONLY = ("radio.transceiver", "radio.channel")
"""These may need torch. The devices that load them also check the options of the section."""


@contextmanager
def custom_components_of(experiment: Experiment, *sections: str) -> Iterator[None]:
    """Load the custom components of some sections, and let the coordinator call them; raises BadInput."""
    with called_by_coordinator(experiment.folder):
        for section, parts in by_section(custom_components(experiment)).items():
            if section not in sections:
                continue
            called = {key: name for key, name in parts.items() if key not in _DEVICES_ONLY}
            check_options(section, called, options_of(experiment, section) if called == parts else {})
        yield
