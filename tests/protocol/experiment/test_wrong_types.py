"""Values of any type, for every setting and section, are accepted or refused, but never a traceback."""

import numpy as np
import pytest

from protocol.errors import BadInput
from protocol.experiment.base.custom_component import PARTS
from protocol.experiment.files.fields import all_fields, settings_of
from protocol.experiment.files.suggestions import PRESETS
from protocol.experiment.files.toml_file import load, load_stages

KEYS = [*all_fields(), *PRESETS, "stage", *(f"{section}.options" for section in PARTS)]
TYPES = (
    ("word", "", '"a b"', "net:build", "0,1", '"\\u0000"'),
    ("true", "false", "0", "-1", "2.5", "nan", "inf", "1" + "0" * 400, "2025-01-01", "07:32:00"),
    ("[]", "[1]", '["word"]', "[[1], 2]", "[{a = 1}]", '["net:build", 1]'),
    ("{}", "{a = 1}", "{kind = 1}", "{kind = []}", '{low = "a", high = []}'),
)
"""Texts, other scalars, lists and tables, as they follow `--set KEY=`."""
FILES = (
    'method = "two_bits"\n[graph]\nkind = "geometric"',
    'model.kind = "net:build"\nmodel.width = 3',
    'radio.profile = "ble"\n[[attack]]\nkind = "sign_flip"\ndevices = [1]',
    'training.loop = "script"',
    '[[stage]]\nname = "first"',
)
"""Each takes its own path through the overrides."""


def check(file, override):
    try:
        load_stages(file, [override]) or load(file, [override], notes=False)
    except BadInput:
        pass
    except Exception as error:
        error.add_note(f"--set {override}, with the file {file.read_text()!r}")
        raise


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "net.py").write_text("def build(width=1): ...\n")
    paths = [tmp_path / f"{number}.toml" for number in range(len(FILES))]
    for path, text in zip(paths, FILES, strict=True):
        path.write_text(text)
        assert load_stages(path) or load(path, notes=False)
    return paths


def test_every_setting_gets_a_value_of_each_type(files):
    rng = np.random.default_rng(1)
    for key in KEYS:
        for values in TYPES:
            check(rng.choice(files), f"{key}={rng.choice(values)}")


def test_every_section_gets_each_type_in_each_file(files):
    rng = np.random.default_rng(2)
    for section in filter(settings_of, all_fields()):
        for file in files:
            for values in TYPES:
                check(file, f"{section}={rng.choice(values)}")


def test_options_that_are_no_table(files):
    with pytest.raises(BadInput, match=r"model\.options: is not a table"):
        load(files[1], ["model.options=word"])
