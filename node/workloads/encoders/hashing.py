"""`data.encoder = "hashing"`: hashed character n-grams of texts, which need no vocabulary.

Stored models depend on these features, so they must not change. Exports include this file, so it needs only
scikit-learn.
"""

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt
from sklearn.feature_extraction.text import HashingVectorizer
from sklearn.preprocessing import normalize

NUM_FEATURES = 4096
NORM = 16
"""The length of a vector. Hashes are not standardised, since their means would reveal a site's words."""


def encode(texts: Sequence[str]) -> npt.NDArray[np.float64]:
    """Return a vector for each text; that of an empty text is zero."""
    hasher = HashingVectorizer(n_features=NUM_FEATURES, analyzer="char_wb", ngram_range=(2, 4), norm=None)
    counts = hasher.transform(texts)
    counts.data = np.sign(counts.data) * np.sqrt(np.abs(counts.data))  # damps frequent n-grams
    return NORM * np.asarray(normalize(counts).toarray(), np.float64)
