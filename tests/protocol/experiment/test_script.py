"""Settings of runs whose devices are the user's own scripts."""

import re

import pytest

from protocol.errors import BadInput
from protocol.experiment.base.limits import MAX_ROUNDS
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.inactive import inactive
from protocol.experiment.files.toml_file import dump, load, load_for_script


@pytest.fixture
def file(tmp_path):
    (tmp_path / "net.toml").write_text('method = "two_bits"\ndevices = 4\n[training]\nlocal_steps = 3\n')
    return tmp_path / "net.toml"


def test_a_script_has_an_open_end_and_keeps_its_settings_in_files_and_messages(file):
    fault = 'fault=[{kind="kill", devices=[1], round=900}]'
    experiment = load_for_script(file, ['model.local=["BatchNorm*"]', "training.batch_size=7", fault])
    assert experiment.has_script
    assert not load(file).has_script
    assert (experiment.rounds, experiment.training.local_steps) == (MAX_ROUNDS, 3)
    assert experiment.correction == "exact_diffusion"
    assert inactive(experiment, "data.kind").causes == ("training.loop",)
    assert Experiment.model_validate_json(experiment.model_dump_json()) == experiment
    file.write_text(dump(experiment))
    assert load(file) == experiment


@pytest.mark.parametrize(
    ("setting", "named"),
    [
        ("privacy.noise_multiplier=1", "leave out [privacy]"),
        ("rounds=30", "rounds: has no effect"),
        ("data.test_fraction=0.1", "data.test_fraction: has no effect"),
        ("data.partition=random:sample", "split the data in the script"),
        ("training.device_weights=samples runtime.start_devices=2", "training.device_weights = equal"),
        ("training.evaluate_every=0", "training.evaluate_every"),
        ("training.local_steps=adaptive", "training.local_steps"),
        ("training.loop=built_in", "training.loop"),
        ("budget.joules=1", "budget.joules"),
        ("transport.kind=memory", "set transport.kind = zmq"),
        ('attack=[{kind="label_flip", devices=[1]}]', "label_flip"),
        ("method=fedprox", "use method = fedavg"),
    ],
)
def test_settings_of_the_built_in_trainer_are_refused_in_one_line(file, setting, named):
    with pytest.raises(BadInput) as refused:
        load_for_script(file, re.split(r" (?=\w+\.)", setting))
    assert named in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize("section", ["[privacy]\nnoise_multiplier = 1", '[model]\nkind = "mlp"'])
def test_an_override_of_the_loop_drops_no_setting_silently(file, section):
    file.write_text(section)
    with pytest.raises(BadInput, match=section[1:6]):
        load(file, ["training.loop=script"])
