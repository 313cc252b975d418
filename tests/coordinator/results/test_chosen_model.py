"""The model that commands use if no device is named."""

from types import SimpleNamespace

import pytest

from coordinator.results.history import chosen_model
from coordinator.results.history.chosen_model import choose_devices
from protocol.experiment.files.resolve import parse

SERVERS = {"aggregation": {"kind": "server", "clusters": 2}, "radio": {"kind": "ideal"}}
ATTACKED = {"attack": [{"kind": "label_flip", "devices": [0]}]}


def folder_of(tmp_path, monkeypatch, settings, saved):
    monkeypatch.setattr(
        chosen_model, "stored_experiment", lambda _: parse({"devices": 4} | settings, source="test")
    )
    for device in saved:
        (tmp_path / f"device-{device}.safetensors").touch()
    return tmp_path


@pytest.mark.parametrize(
    ("settings", "saved", "expected"),
    [
        ({}, range(4), {0: 1, 1: 1, 2: 1, 3: 1}),
        ({}, [1, 3], {1: 1, 3: 1}),
        (ATTACKED, range(4), {1: 1, 2: 1, 3: 1}),
        ({"aggregation": {"kind": "server"}}, range(4), 0),
        (SERVERS, [0, 2, 3], {0: 2}),
        ({"training": {"device_weights": "samples"}}, [1, 2], 1),
        ({"aggregation": {"kind": "none"}}, range(4), 0),
        ({"model": {"local": ["1.*"]}}, [1, 2], 1),
        ({"model": {"local": ["1.*"]}} | ATTACKED, range(4), 1),
    ],
    ids=["all", "lost", "attacker", "server", "lost server", "no log", "alone", "local", "local attacker"],
)
def test_default_is_the_mean_unless_models_are_personal(tmp_path, monkeypatch, settings, saved, expected):
    assert choose_devices(folder_of(tmp_path, monkeypatch, settings, saved), None) == expected


def test_mean_leaves_diverged_devices_out(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(chosen_model, "read_summary", lambda _: SimpleNamespace(devices_diverged={2: 5}))
    assert choose_devices(folder_of(tmp_path, monkeypatch, {}, range(4)), "mean") == {0: 1, 1: 1, 3: 1}
    assert "the mean is that of the 3 devices" in capsys.readouterr().err
