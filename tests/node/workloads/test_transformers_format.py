"""The built-in language model against `DeepseekV3ForCausalLM`, in both directions."""

import pytest
import torch

from node.workloads.export import export_model
from node.workloads.language.byte_policy import BytePolicy
from node.workloads.language.transformers_format import save_checkpoint
from node.workloads.models.build import build
from node.workloads.models.loading import load_model_
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.sections.learning import Model
from protocol.stored.earlier_run import start_files

TEXT = "Größe  <0x41> , 語\t🙂 .\n"


def model_of(seed=1, **settings):
    return build(Model(kind="deepseek", **settings), (65,), 256, seed=seed)


@pytest.mark.parametrize(
    "settings", [{"size": "pocket"}, {"size": "tiny", "query_latent": 12, "multi_token": True}], ids=str
)
@torch.no_grad()
def test_round_trip(settings, tmp_path):
    transformers = pytest.importorskip("transformers")
    ours, generator = model_of(**settings).module, torch.Generator().manual_seed(0)
    for parameter in ours.parameters():  # norms and routing biases start out equal
        parameter.add_(torch.randn(parameter.shape, generator=generator), alpha=0.1)
    save_checkpoint(ours, tmp_path, context=64, end_token=None)

    tokenizer = transformers.AutoTokenizer.from_pretrained(tmp_path)
    tokens = tokenizer(TEXT, return_tensors="pt").input_ids
    assert (bytes(tokens[0].tolist()), tokenizer.decode(tokens[0])) == (TEXT.encode(), TEXT)
    assert (len(tokenizer), tokenizer.pad_token_id) == (256, 0)
    theirs = transformers.AutoModelForCausalLM.from_pretrained(tmp_path)
    torch.testing.assert_close(theirs(tokens).logits, ours(tokens), atol=1e-4, rtol=0)

    theirs.save_pretrained(tmp_path / "saved")
    again = model_of(seed=2, **settings)
    load_model_(again, *start_files(str(tmp_path / "saved"), 3))
    assert torch.equal(again.module(tokens), ours(tokens))


def test_pipeline_solves_problems_alike(tmp_path):
    transformers = pytest.importorskip("transformers")
    ours = model_of().module
    save_checkpoint(ours, tmp_path, end_token=255)
    policy = BytePolicy(ours, max_tokens=6)
    prompt = policy.prompt_tokens("1 + 2?")
    pipeline = transformers.pipeline("text-generation", str(tmp_path))
    [found] = pipeline("1 + 2?", max_new_tokens=6, do_sample=False, return_tensors=True)
    assert tuple(found["generated_token_ids"]) == prompt + policy.complete([prompt])[0]


def test_other_architectures_are_refused(tmp_path):
    save_checkpoint(model_of().module, tmp_path, context=64, end_token=None)
    config, file = tmp_path / "config.json", tmp_path / "model.safetensors"
    config.write_text(config.read_text().replace('"rope_interleave": false', '"rope_interleave": true'))
    with pytest.raises(BadInput, match="rope_interleave is True instead of False"):
        load_model_(model_of(), file)
    config.write_text("[1]")
    with pytest.raises(BadInput, match="cannot be read"):
        load_model_(model_of(), file)
    config.unlink()  # as at a site, which gets only the weights
    with pytest.raises(BadInput, match=r"q_a_layernorm.*model\.query_latent"):
        load_model_(model_of(query_latent=8), file)
    with pytest.raises(BadInput, match=r"needs model\.kind = deepseek"):
        export_model(Experiment(), tmp_path, 0, tmp_path / "out", "transformers")
