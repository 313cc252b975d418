"""Tables of `hearsay link`: one link in full, or a sweep with a row for each point."""

from rich.table import Table

from coordinator.results.summary.table_parts import or_dash
from hearsay.link_curves.options import SETTINGS
from hearsay.link_curves.point import LinkPoint
from hearsay.link_curves.sweep import CurvePoints, Sweep, headline
from protocol.wording import with_prefix

_DASH = "-"
_SHARES = {"bit-error rate": "ber", "packet loss": "per", "packet loss after ARQ": "per_after_arq"}


def link_table(point: LinkPoint) -> Table:
    """Return a table of measured and theoretical values."""
    table = Table(title=headline(point), title_justify="left", min_width=60)
    for name in ("", "measured", "theory", "99 % interval"):
        table.add_column(name, justify="right" if name else "left")
    for name, field in _SHARES.items():
        measured, theory, low, high = (
            getattr(point, field + end) for end in ("", "_theory", "_low", "_high")
        )
        within = _DASH if low is None or high is None else f"{low:.3g} to {high:.3g}"
        table.add_row(name, or_dash(measured, ".4g"), or_dash(theory, ".4g"), within)
    for name, measured_or_none, theory, unit in (
        ("attempts, mean", point.attempts_mean, point.attempts_mean_theory, ""),
        ("goodput", point.goodput_bps, point.goodput_bps_theory, "bit/s"),
        ("airtime", point.airtime_s, point.airtime_s_theory, "s"),
        ("energy per delivered bit", point.joules_per_bit, point.joules_per_bit_theory, "J"),
    ):
        table.add_row(name, _with_unit(measured_or_none, unit), _with_unit(theory, unit), "")
    table.caption = (
        f"{point.bit_errors:,} of {point.bits:,} bits flipped, in {point.packets_sent:,} packets sent"
    )
    return table


def curve_columns(sweep: Sweep) -> list[str]:
    """Return the settings that differ between the curves of a sweep."""
    return [
        name for name in ("modulation", "fading") if len({getattr(one, name) for one in sweep.curves}) > 1
    ]


def sweep_table(sweep: Sweep, measured: CurvePoints) -> Table:
    """Return a table of a sweep, with theoretical values in brackets."""
    table = Table(title=headline(measured[0][0], sweep), title_justify="left", caption="theory in brackets")
    columns = curve_columns(sweep)
    option = SETTINGS[sweep.swept]
    axis = f"{option.label} ({option.unit})" if option.unit else option.label
    retransmits = any(point.max_attempts > 1 for points in measured for point in points)
    after_arq = ["after ARQ", "attempts"] if retransmits else []
    for name in (*columns, axis, "bit-error rate", "packet loss", *after_arq, "goodput", "energy per bit"):
        table.add_column(name, justify="left" if name in columns else "right")
    for curve, points in zip(sweep.curves, measured, strict=True):
        for value, point in zip(sweep.values, points, strict=True):
            after = _both(point.per_after_arq, point.per_after_arq_theory)
            table.add_row(
                *(getattr(curve, column) for column in columns),
                f"{value:,}" if option.whole else f"{value:g}",
                _both(point.ber, point.ber_theory),
                _both(point.per, point.per_theory),
                *((after, f"{point.attempts_mean:.3f}") if retransmits else ()),
                _with_unit(point.goodput_bps, "bit/s"),
                _with_unit(point.joules_per_bit, "J"),
            )
        table.add_section()
    return table


def _both(measured: float, theory: float | None) -> str:
    return f"{measured:.3g} ({or_dash(theory, '.3g')})"


def _with_unit(value: float | None, unit: str) -> str:
    """Format a number with its unit and the prefix that leaves one to three digits before the point."""
    if value is None:
        return _DASH
    return with_prefix(value, unit, ".4g") if unit else f"{value:.4g}"
