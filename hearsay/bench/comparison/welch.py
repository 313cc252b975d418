"""Significance of many differences, each between a few repeats: Welch's test, with a bound on false claims.

Legend: a and b are the repeats of one quantity in two measurements, n_a and n_b of them, with the sample
variances s^2 of their logarithms. The difference d of the means of the logarithms estimates the logarithm of
the ratio. t = d / se with se^2 = s_a^2 / n_a + s_b^2 / n_b follows Student's distribution if there is no
difference, with nu = se^4 / (s_a^4 / (n_a^2 (n_a - 1)) + s_b^4 / (n_b^2 (n_b - 1))) degrees of freedom
(Welch, "The generalization of Student's problem when several different population variances are involved",
Biometrika 34, 1947).

Of m p-values the k smallest are significant, with k the largest number for which p_(k) <= q k / m. The share
of false claims is then at most q on average; and if nothing differs, the probability of any claim is at most
q (Benjamini and Hochberg, "Controlling the false discovery rate", Journal of the Royal Statistical Society B
57, 1995). This also holds for positively dependent quantities, such as those divided by the same baseline
(Benjamini and Yekutieli, Annals of Statistics 29, 2001).
"""

import warnings
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest

import numpy as np
from scipy.stats import false_discovery_control, ttest_ind

CONFIDENCE = 0.95
FALSE_DISCOVERY_RATE = 0.05
MIN_REPEATS = 2


@dataclass(frozen=True)
class Ratio:
    """The ratio b / a with its 95 % interval and its p-value."""

    ratio: float
    low: float
    high: float
    p: float


def ratios_of(pairs: Iterable[tuple[Sequence[float], Sequence[float]]]) -> list[Ratio]:
    """Compare the repeats a and b of each quantity: at least two positive values on either side."""
    # All are tested at once, since scipy takes milliseconds for a call. NaN stands for a missing repeat.
    a, b = (np.log(list(zip_longest(*side, fillvalue=np.nan))) for side in zip(*pairs, strict=True))
    with warnings.catch_warnings(action="ignore", category=RuntimeWarning):  # about equal repeats
        test = ttest_ind(b, a, equal_var=False, nan_policy="omit")
        ratios = np.exp(
            [np.nanmean(b, axis=0) - np.nanmean(a, axis=0), *test.confidence_interval(CONFIDENCE)]
        )
    p = np.nan_to_num(test.pvalue, nan=1.0)  # without variance any difference is certain, and none is 0 / 0
    return [Ratio(*row) for row in np.column_stack([*ratios, p]).tolist()]


def real(probabilities: Sequence[float]) -> list[bool]:
    """Return for each p-value whether its difference is significant."""
    return [bool(p <= FALSE_DISCOVERY_RATE) for p in false_discovery_control(probabilities)]
