"""The former names of the modules in `hearsay.planning`, so that a plan pickled with release 0.5 loads.

Only pickle imports this module.
"""

import sys
from importlib import import_module

_WITH_RESULTS = (
    "aggregation",
    "convergence.digital_or_analog",
    "convergence.findings",
    "convergence.theory",
    "plan",
    "plan_fields",
    "profile_costs",
    "work",
)

for _name in _WITH_RESULTS:
    sys.modules[f"{__name__}.{_name}"] = import_module(f"hearsay.planning.{_name}")
