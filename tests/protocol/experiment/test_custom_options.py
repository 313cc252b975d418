"""A key that came after custom components takes no option away from a user's function."""

import pytest

from protocol.experiment.files.toml_file import dump, load

BASE = "class Base:\n    def __init__(self, parameters, proximal=0): ...\n"
TAKING = {
    "by name": "def make(parameters, proximal=0): ...",
    "from kwargs": "def make(parameters, **kwargs):\n    return kwargs.get('proximal')",
    "passed on": "import base\ndef make(parameters, **kwargs):\n    return base.Base(parameters, **kwargs)",
    "inherited": "from base import Base\nclass make(Base): ...",
    "imported": "from base import Base as make",
    "as a field": "class Config:\n    proximal: float\ndef make(parameters, **kwargs): ...",
}


def training_of(folder, code):
    (folder / "base.py").write_text(BASE)
    (folder / "own.py").write_text(code)
    (folder / "e.toml").write_text('[training]\noptimiser = "own:make"\nproximal = 0.3\n')
    experiment = load(folder / "e.toml")
    (folder / "stored.toml").write_text(dump(experiment))
    assert load(folder / "stored.toml").training == experiment.training
    return experiment.training


@pytest.mark.parametrize("code", TAKING.values(), ids=TAKING)
def test_option_stays(tmp_path, code):
    training = training_of(tmp_path, code)
    assert (training.proximal, dict(training.options)) == (0, {"proximal": 0.3})


@pytest.mark.parametrize("code", ["import base\ndef make(parameters): ...", "def make(parameters, **_): ..."])
def test_key_counts_beside_a_function_that_does_not_know_it(tmp_path, code):
    training = training_of(tmp_path, code)
    assert (training.proximal, training.options) == (0.3, ())
