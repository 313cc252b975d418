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
    ),
    "Containers": ("docker", "clusters"),
    "GPUs": ("gpus",),
    "Latency": ("bench", "speed", "slow-links"),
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
    REFERENCE: (
        "settings",
        "experiment",
        "combinations",
        "commands",
        "api",
        "run-folder",
        "bench-reference",
        "rules/radio",
        "rules/training",
        "rules/deployment",
        "glossary",
        "upgrading",
    ),
}
"""The pages for users by purpose. Each part begins with the page to start from."""
FOR_DEVELOPERS = ("decisions/", "developers/")
"""Folders whose pages are neither listed nor searched."""
FORMER_PAGES: Mapping[str, str] = {
    "access": "radio",
    "aggregation": "methods",
    "channels": "components",
    "dashboard": "tutorial",
    "data-protection": "site-policy",
    "developers/deployment": "rules/deployment",
    "developers/radio": "rules/radio",
    "dictionary": "consortium",
    "faq": "troubleshooting",
    "hosts": "clusters",
    "large-models": "gpus",
    "learning": "methods",
    "metered": "networks",
    "models": "data",
    "monitoring": "fleet",
    "no-coordinator": "networks",
    "policies": "budgets",
    "profiles": "radio",
    "python": "studies",
    "robustness": "failures",
    "secure-aggregation": "privacy",
    "sensors": "encoders",
    "site-models": "site-policy",
    "sites": "tables",
    "traces": "topology",
    "validation": "tables",
    "workers": "speed",
}
"""The page that took over each former one. Files that earlier releases wrote still name these."""
