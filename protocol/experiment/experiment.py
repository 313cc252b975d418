"""Model of an experiment: all settings of a run, in frozen sections that refuse invalid values.

Names of quantities end in their unit. Settings are checked against each other when an Experiment is built, so
every Experiment can be planned.
"""

from collections.abc import Iterator

from pydantic import PrivateAttr

from protocol.experiment.base.custom_component import CUSTOM
from protocol.experiment.base.method_specs import CORRECTION_SPECS, MethodSpec
from protocol.experiment.base.origins import Origins
from protocol.experiment.base.refusal import Refusal
from protocol.experiment.checks.conflicts import find_conflicts
from protocol.experiment.checks.traits import EXACT_DIFFUSION, is_possible
from protocol.experiment.unchecked import UncheckedExperiment


class Experiment(UncheckedExperiment):
    """All settings of one run, as `hearsay.load_experiment` returns them.

    Each setting is a read-only attribute, such as `experiment.radio.kind`.
    """

    _origins: Origins = PrivateAttr(default_factory=Origins)

    @property
    def origins(self) -> Origins:
        """The source of each setting; empty unless the experiment came from a file or Python settings."""
        return self._origins

    def with_origins(self, origins: Origins) -> "Experiment":
        """Return a copy of the experiment that records `origins` as the sources of its settings."""
        copy = self.model_copy()
        copy._origins = origins
        return copy

    @property
    def correction(self) -> str:
        """The correction after mixing: `none`, `exact_diffusion` or a custom component, but not `auto`."""
        kind = self.aggregation.correction
        if kind == "auto":
            return "exact_diffusion" if is_possible(EXACT_DIFFUSION, self) else "none"
        return kind

    @property
    def correction_spec(self) -> MethodSpec:
        """What the correction sends, keeps and needs."""
        return CORRECTION_SPECS.get(self.correction, CORRECTION_SPECS[CUSTOM])

    def _conflicts(self) -> Iterator[Refusal | str]:
        return find_conflicts(self)
