"""`[[attack]]`: devices of a run that send malicious updates or train on flipped labels."""

from collections.abc import Iterator
from typing import Annotated, Literal, TypeAlias

from pydantic import Field

from protocol.experiment.base.condition import When
from protocol.experiment.base.section import OrAuto, Section
from protocol.experiment.sections.faults import DeviceNumber

AttackKind: TypeAlias = Literal["sign_flip", "noise", "label_flip", "alie", "ipm"]

STRENGTHS = {"sign_flip": 4.0, "noise": 20.0, "alie": 1.5, "ipm": 0.5}
"""Default strength of each attack that changes what a device sends."""


class Attack(Section):
    """Byzantine devices, which attack in every round; see `hearsay docs failures`.

    Results cover only the honest devices.
    """

    kind: AttackKind
    """The malicious update, where s is `strength`, and mean and std are those of the honest neighbours' last
    parameters. `sign_flip`, `ipm`: -s mean. `alie`: mean - s std. `noise`: Gaussian noise with the standard
    deviation s. `label_flip`: the devices instead train on the class `classes - 1 - y` in place of y.
    With a server, the device's own update stands for the mean."""
    devices: Annotated[tuple[DeviceNumber, ...], Field(min_length=1)]
    """Numbers of the Byzantine devices, counted from 0. A device has at most one attack, and one device must
    be honest."""
    strength: Annotated[OrAuto[Annotated[float, Field(gt=0, le=1e30)]], When("kind != label_flip")] = "auto"
    """The factor s. `auto` is 4 for `sign_flip`, 0.5 for `ipm`, 1.5 for `alie` and 20 for `noise`."""

    @property
    def lies(self) -> bool:
        """Whether the devices send a malicious update instead of their parameters."""
        return self.kind in STRENGTHS

    @property
    def listens(self) -> bool:
        """Whether what they send is made of what their neighbours sent before."""
        return self.lies and self.kind != "noise"

    @property
    def factor(self) -> float:
        """The strength of an attack that lies, as a number."""
        return STRENGTHS[self.kind] if self.strength == "auto" else self.strength

    def _conflicts(self) -> Iterator[str]:
        for name in self._without_effect():
            yield f"attack.{name}: has no effect with kind = {self.kind}; leave it out"
