"""What a policy returns, and how that is checked and completed."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from protocol.arrays import Bools, Floats, Int64s
from protocol.experiment.participation import SERVER
from protocol.policy.limits import MIN_TX_POWER_DBM, Limits
from protocol.wire.choice import BASIC_FIELDS, MAX_NAME_BYTES, MAX_VALUES, Choice

_Limit: TypeAlias = float | Floats | Int64s | Bools
TOLERANCE = 1e-9
"""Rounding may carry a computed value this far beyond its limit."""
_MAX_EXTRA = 1e12


@dataclass(frozen=True, kw_only=True, eq=False)
class Decision:
    """What a policy decides for a round. Each field is one value for all devices, or one for each device.

    A field that is left out has its configured value. Power, band and bits of a silent device are ignored.
    """

    trains: npt.ArrayLike | None = None
    """Whether a device takes local steps. By default all do in gossip, and with a server those that send."""
    sends: npt.ArrayLike | None = None
    """Whether a device takes part in the exchange. A silent one neither sends nor receives."""
    tx_power_dbm: npt.ArrayLike | None = None
    """Transmit power in dBm, at most `state.max_tx_power_dbm`."""
    band_share: npt.ArrayLike | None = None
    """Share of `radio.bandwidth_hz`, from `state.min_band_share` to 1."""
    bits: npt.ArrayLike | None = None
    """Bits per parameter, from 1 to `state.max_bits`."""
    local_steps: npt.ArrayLike | None = None
    """Number of local steps, from 0 to `state.max_local_steps`."""
    cpu_hz: npt.ArrayLike | None = None
    """Processor frequency of the local steps in Hz, at most `state.max_cpu_hz`."""
    values: Mapping[str, npt.ArrayLike] | None = None
    """Up to 16 named values of the policy's own. Each becomes a column of `Run.rounds`, and a custom
    method finds it in `GossipStep.decisions`."""
    extra_s: npt.ArrayLike | None = None
    """Simulated seconds that a device spends before it sends, as for sensing or flying. In gossip, they need
    a policy that reads no private value."""
    extra_j: npt.ArrayLike | None = None
    """Joules that it spends on that. Both costs apply to a server, and to devices that train or send."""


class Decisions(NamedTuple):
    """A checked decision with all its values, each of shape (num_devices,)."""

    trains: Bools
    sends: Bools
    tx_power_dbm: Floats
    band_share: Floats
    bits: Int64s
    local_steps: Int64s
    cpu_hz: Floats
    extra_s: Floats
    extra_j: Floats

    def of(self, device: int) -> Choice:
        """Return the choice of one device."""
        return Choice(*(values[device].item() for values in self))

    def resting(self, rests: Bools) -> "Decisions":
        """Return the decisions if some devices neither train nor send, and so have no extra costs."""
        names = ("trains", "sends", "local_steps", "extra_s", "extra_j")
        return self._replace(**{name: getattr(self, name) * ~rests for name in names})


class InvalidDecision(ValueError):
    """A decision that cannot be carried out; the message names the device and the value."""


def fingerprint(decision: Decision) -> list[object] | None:
    """Return a value that only equal decisions share; None unless all fields are arrays or numbers."""
    found: list[object] = []
    for given in vars(decision).values():
        if isinstance(given, np.ndarray | np.generic) and given.dtype.kind in "biuf":
            found.append((given.dtype, given.shape, given.tobytes()))
        elif given is None or isinstance(given, int | float):
            found.append((type(given), given))
        else:
            return None
    return found


def complete(decision: Decision, limits: Limits, *, has_server: bool, only: int | None = None) -> Decisions:
    """Check a decision, and fill in its defaults; raises InvalidDecision.

    only: the one device whose values count; the others get the defaults.
    """
    counted = np.ones(len(limits.max_local_steps), dtype=np.bool_)
    if only is not None:
        counted = np.arange(len(counted)) == only

    def read(name: str, used: Bools, default: _Limit, low: _Limit, high: _Limit) -> Floats:
        if (given := getattr(decision, name)) is None:
            return np.full(len(used), default, dtype=np.float64)
        values = np.where(used, _as_numbers(name, given, len(used)), default)
        if reason := limits.fixed.get(name, ""):
            low = high = default
        _check(name, values, low, high, reason)
        return np.clip(values, low, high)

    sends = read("sends", counted, 1, 0, 1).astype(np.bool_)
    trains = read("trains", counted, sends if has_server else 1, 0, 1).astype(np.bool_)
    trains[: limits.num_relays] = False
    pays = (trains | sends) & counted
    pays[SERVER] |= has_server
    sending, power_dbm, steps = sends & counted, limits.max_tx_power_dbm, limits.max_local_steps
    num_steps = read("local_steps", trains & counted, steps, 0, steps).astype(np.int64) * trains
    return Decisions(
        trains,
        sends,
        read("tx_power_dbm", sending, power_dbm, MIN_TX_POWER_DBM, power_dbm),
        read("band_share", sending, limits.min_band_share, limits.min_band_share, 1),
        read("bits", sending, limits.max_bits, 1, limits.max_bits).astype(np.int64),
        num_steps,
        read("cpu_hz", (num_steps > 0) & counted, limits.max_cpu_hz, 1, limits.max_cpu_hz),
        read("extra_s", pays, 0, 0, _MAX_EXTRA),
        read("extra_j", pays, 0, 0, _MAX_EXTRA),
    )


def custom_values(decision: Decision, num_devices: int) -> dict[str, Floats]:
    """Return the values that a policy has added, with one number for each device; raises InvalidDecision."""
    given, found = {} if decision.values is None else decision.values, {}
    if not isinstance(given, Mapping) or len(given) > MAX_VALUES:
        raise InvalidDecision(f"values: expected a dict of at most {MAX_VALUES} names with their numbers")
    for name, numbers in given.items():
        if not (isinstance(name, str) and 0 < len(name.encode()) <= MAX_NAME_BYTES) or name in BASIC_FIELDS:
            raise InvalidDecision(
                f"values has the name {name!r}; expected 1 to {MAX_NAME_BYTES} characters, and no field of a "
                "decision"
            )
        found[name] = np.full(num_devices, _as_numbers(f"values[{name!r}]", numbers, num_devices))
    return found


_MASKS = ("trains", "sends")
_REMEDIES = {
    "tx_power_dbm": "radio.tx_power_dbm is the maximum",
    "band_share": "policy.min_band_share is the minimum",
    "cpu_hz": "device.cpu_hz is the maximum",
    "local_steps": "the configured local steps are the maximum",
}


def _as_numbers(name: str, given: npt.ArrayLike, num_devices: int) -> Floats:
    """Return one number for each device. Masks must be booleans, since 0 and 1 could be device numbers."""
    kinds, what = ("b", "True or False") if name in _MASKS else ("iuf", "a number")
    kinds += "b" * (name not in Choice._fields)
    try:
        values = np.asarray(given)
    except TypeError, ValueError, RuntimeError:
        values = np.array(None)
    if values.dtype.kind not in kinds:
        hint = "; for device numbers use np.isin(range(state.num_devices), chosen)" * (name in _MASKS)
        shown = " ".join(repr(given).split())[:40]
        raise InvalidDecision(f"{name} = {shown}; expected {what}, for all devices or for each{hint}")
    if values.shape not in ((), (num_devices,)):
        raise InvalidDecision(
            f"{name} has the shape {values.shape}; expected one value, or one for each of the {num_devices} "
            f"devices"
        )
    return values.astype(np.float64)


def _check(name: str, values: Floats, low: _Limit, high: _Limit, reason: str) -> None:
    is_whole = name in ("bits", "local_steps")
    slack = TOLERANCE * (high if name == "cpu_hz" else 1)
    is_valid = (values + TOLERANCE >= low) & (values - slack <= high)  # False for NaN
    if is_whole:
        is_valid &= values == np.rint(values)
    if is_valid.all():
        return
    device = int(is_valid.argmin())
    least, most = (float(np.broadcast_to(limit, values.shape)[device]) for limit in (low, high))
    expected = f"{'a whole number' if is_whole else 'a number'} from {least:.10g} to {most:.10g}"
    if reason:
        expected = f"{most:.10g}, since {reason}"
    elif name in _REMEDIES:
        expected += f" ({_REMEDIES[name]})"
    raise InvalidDecision(f"device {device}: {name} = {values[device]:.10g}; expected {expected}")
