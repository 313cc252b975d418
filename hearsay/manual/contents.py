"""The table of contents of the manual, for both `hearsay docs` and the navigation of the site."""

from collections.abc import Mapping

REFERENCE = "Reference"
PARTS: Mapping[str, tuple[str, ...]] = {
    "Home": ("README", "install", "concepts", "troubleshooting"),
    "Simulate a radio": (
        "tutorial",
        "radio",
        "topology",
        "methods",
        "compression",
        "budgets",
        "failures",
        "studies",
        "data",
        "components",
        "dashboard",
        "developers/ns3",
    ),
    "Containers": ("docker", "clusters"),
    "GPUs": ("gpus",),
    "Latency": ("bench", "speed", "slow-links", "developers/benchmarks"),
    "Your script": ("scripts", "migrating"),
    "Real sites": ("fleet", "tables", "encoders", "networks", "consortium", "site-policy", "privacy"),
    "Papers": (
        "papers",
        "language",
        "papers/adaptive-dfl",
        "papers/digital-analog-dfl",
        "papers/deepseek-v3",
        "papers/deepseek-r1",
        "theory",
    ),
    "Rules": (
        "rules/radio",
        "rules/topology",
        "rules/methods",
        "rules/budgets",
        "rules/failures",
        "rules/studies",
        "rules/data",
        "rules/components",
        "rules/docker",
        "rules/clusters",
        "rules/gpus",
        "rules/speed",
        "rules/scripts",
        "rules/fleet",
        "rules/tables",
        "rules/networks",
        "rules/site-policy",
        "rules/privacy",
        "rules/install",
    ),
    REFERENCE: (
        "settings",
        "experiment",
        "combinations",
        "limits",
        "commands",
        "api",
        "run-folder",
        "bench-reference",
        "rules/events",
        "glossary",
        "upgrading",
    ),
}
"""The pages for users by purpose. Each part of guides begins with the page to start from."""
LISTED = tuple(name for names in PARTS.values() for name in names)
"""The pages that are searched. The others are for developers."""
