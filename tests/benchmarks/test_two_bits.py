"""The benchmark of 2-bit quantisation gives its baseline the same correction and the same tuning."""

from types import SimpleNamespace

import pandas as pd

from benchmarks.two_bits import compare_with_int8


class MockRuns:
    """Runs that reach every target in their second round, most cheaply with given local steps per codec."""

    def __init__(self, **best_steps):
        self.best_steps = best_steps
        self.settings = {codec: [] for codec in best_steps}

    def get(self, _, settings):
        codec = settings.pop("codec.kind")
        self.settings[codec].append(settings)
        joules = 1 + abs(settings["training.local_steps"] - self.best_steps[codec])
        columns = {"round": [0, 1, 2], "accuracy": [0, 1, 1], "joules": [0, joules, 99], "bytes_sent": 1}
        return SimpleNamespace(rounds=pd.DataFrame(columns))


def test_codecs_are_tuned_alike_on_other_runs():
    tuning = MockRuns(rotated=2, int8=10)
    figures = compare_with_int8(MockRuns(rotated=5, int8=5), tuning)
    assert tuning.settings["int8"] == tuning.settings["rotated"]
    assert {one["aggregation.correction"] for one in tuning.settings["int8"]} == {"exact_diffusion"}
    assert figures["to 0.9, equal steps: joules, int8 over two bits"] == 1
    assert figures["to 0.9, tuned steps: joules, int8 over two bits"] == 6 / 4
