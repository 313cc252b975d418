"""Does once, in the fork server, what each forked process would do on first use.

Only the server imports this module. Nothing here may start a thread or CUDA, draw from a global generator,
or run a user's code.
"""

from importlib import import_module

from protocol.experiment.files.overrides import with_overrides

MODULES = (
    "bs4",  # decodes the experiment file
    "node.commands.describe",
    "node.lifecycle.device_options",
    "node.process",
    "node.workloads.downloads",
    "protocol.host.output",
    "protocol.metrics",
    "protocol.stored.remembered_policy",
)
"""What `python -m node` imports for a device, and for the questions before a run."""

for name in MODULES:
    import_module(name)
with_overrides({}, (), source="defaults", tell=lambda _: None)  # fills the caches of the settings
