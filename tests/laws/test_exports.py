"""An export computes what the trained model computes."""

import numpy as np
import pytest
import torch
from safetensors.torch import load_file

import hearsay
from node.learning.model.model_file import save_model
from node.script.model import adopt
from node.workloads.export import export_model
from protocol.experiment.sections.learning import Model
from tests.laws.parts import Plain, rows
from tests.support.pretrained import tiny_for_images, tiny_llama
from tests.support.rehearsal import scripted

pytestmark = pytest.mark.long

TARGETS = {"target_modules": ["q_proj", "v_proj"]}
FEATURES = ["added tokens", "second adapter", "frozen part", "trained norm", "saved module"]
NUM_TOKENS = 300


def load_base(folder, features):
    from transformers import AutoModelForCausalLM

    network = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    if "added tokens" in features:
        network.resize_token_embeddings(NUM_TOKENS, mean_resizing=False)
    return network


def with_adapters(network, kind, features):
    import peft

    def config(**more):
        if kind == "vera":
            return peft.VeraConfig(r=4, **TARGETS, **more)
        return peft.LoraConfig(r=2, use_dora=kind == "dora", **TARGETS, **more)

    first = config(modules_to_save=["input_layernorm"] if "saved module" in features else None)
    if kind == "add_adapter":
        network.add_adapter(first)
    else:
        network = peft.get_peft_model(network, first)
    if "second adapter" in features and kind == "add_adapter":
        network.add_adapter(config(), "second")
        network.set_adapter(["default", "second"])
    elif "second adapter" in features:
        network.add_adapter("second", config())
        network.base_model.set_adapter(["default", "second"])
    for name, parameter in network.named_parameters():
        if "frozen part" in features and ("lora_A" in name or "lambda_d" in name):
            parameter.requires_grad_(False)
        if "trained norm" in features and name.endswith("model.norm.weight"):
            parameter.requires_grad_()
    return network


def load_export(network, folder):
    from peft import PeftModel

    network = PeftModel.from_pretrained(network, folder)
    for config in folder.glob("*/adapter_config.json"):
        network.load_adapter(config.parent, config.parent.name)
        network.base_model.set_adapter(list(network.peft_config))
    return network.eval()


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    return tiny_llama(tmp_path_factory.mktemp("base"), tie_word_embeddings=False)


@pytest.mark.filterwarnings("ignore::UserWarning:peft")
@pytest.mark.parametrize("kind", ["lora", "dora", "vera", "add_adapter"])
@pytest.mark.parametrize("seed", range(6))
def test_exported_adapters_give_the_trained_logits(base, tmp_path, kind, seed):
    torch.manual_seed(seed)
    features = {*FEATURES[seed : seed + 1], *(one for one in FEATURES if torch.rand(()) < 0.4)}
    if "second adapter" in features:  # PEFT activates only one adapter of a saved module
        features.discard("saved module")
    network = with_adapters(load_base(base, features), kind, features)
    model = adopt(network, Model())
    model.x.add_(0.1 * torch.randn_like(model.x))
    model.scatter_()
    save_model(model, tmp_path / "device-0.safetensors", {})
    export_model(scripted(), tmp_path, 0, tmp_path / "ours")

    tokens = torch.tensor([[5, 9, network.config.vocab_size - 1]])
    loaded = load_export(load_base(base, features), tmp_path / "ours")
    torch.testing.assert_close(loaded(tokens).logits, network.eval()(tokens).logits)
    if kind != "add_adapter":  # transformers saves only one adapter
        network.save_pretrained(tmp_path / "theirs")
        files = list((tmp_path / "theirs").rglob("*.safetensors"))
        assert len(files) == len(network.peft_config)
        for file in files:
            theirs, ours = (
                load_file(file),
                load_file(tmp_path / "ours" / file.relative_to(tmp_path / "theirs")),
            )
            if "trained norm" in features:  # which PEFT loses
                ours.pop("base_model.model.model.norm.weight", None)
            torch.testing.assert_close(ours, theirs)


@pytest.mark.parametrize("kind", ["vit", "llama"])
def test_a_model_of_the_hub_is_described_without_the_network(tmp_path, monkeypatch, kind):
    import peft
    from transformers import AutoModel

    snapshot = tmp_path / "hub/models--owner--model/snapshots" / ("0" * 40)
    tiny_for_images(snapshot, kind) if kind == "vit" else tiny_llama(snapshot)
    (snapshot.parents[1] / "refs").mkdir()
    (snapshot.parents[1] / "refs/main").write_text(snapshot.name)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.setattr("peft.utils.save_and_load.check_file_exists_on_hf_hub", None)
    network = AutoModel.from_pretrained("owner/model", local_files_only=True)
    if kind == "llama":
        network.resize_token_embeddings(NUM_TOKENS, mean_resizing=False)
    model = adopt(peft.get_peft_model(network, peft.LoraConfig(target_modules="all-linear")), Model())
    assert '"sources"' in model.describe()["pretrained"]
    assert any("embed_tokens" in name for name in model.state()) == (kind == "llama")


def test_a_method_that_computes_what_it_saves_is_exported_with_a_warning(base, tmp_path, capsys):
    import peft

    network = peft.get_peft_model(load_base(base, ()), peft.ShiraConfig(r=2, **TARGETS))
    save_model(adopt(network, Model()), tmp_path / "device-0.safetensors", {})
    export_model(scripted(), tmp_path, 0, tmp_path / "ours")
    assert load_file(tmp_path / "ours/adapter_model.safetensors")
    assert "warning: " in capsys.readouterr().err


@pytest.mark.long
def test_an_export_computes_what_the_saved_models_do(runs, tmp_path):
    run = hearsay.load(runs.stopped if runs.seed % 2 else runs.whole)
    saved = [load_file(file) for file in sorted(run.folder.glob("device-*.safetensors"))]
    if "model.local" in runs.settings or run.experiment.aggregation.clusters > 1:
        device = runs.seed % len(saved)
        state = saved[device]
    elif run.experiment.aggregation.kind == "server":
        device, state = "mean", saved[0]
    else:
        device, weights = "mean", None
        if run.experiment.training.device_weights == "samples":
            weights = run.devices["num_samples"].fillna(1)
        means = {name: np.average([one[name] for one in saved], 0, weights) for name in saved[0]}
        state = {name: torch.tensor(mean) for name, mean in means.items()}
    folder = run.save_model(tmp_path / "export", device=device)
    trained, exported, x = Plain(), Plain(), torch.tensor(rows(0)[0])
    trained.load_state_dict(state)
    exported.load_state_dict(load_file(folder / "model.safetensors"))
    torch.testing.assert_close(exported(x), trained(x))
    if not runs.has_script:
        _, probabilities = torch.export.load(folder / "model.pt2").module()(x)
        torch.testing.assert_close(probabilities, trained(x).softmax(1))
