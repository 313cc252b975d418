"""Sites that train on GPUs: jobs in DDP or FSDP2, and the trainers of transformers and Lightning."""

import os
import re

import pytest
import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import DataLoader, StackDataset

import hearsay
from hearsay.doctor.gpu_runs import TOLERANCE
from tests.support import group_script
from tests.support.gpu_host import BACKEND, needs_gpus
from tests.support.jobs import job_of, parallel
from tests.support.peers import Peers
from tests.support.preloaded import TRAINER
from tests.support.site_jobs import IDEAL, compare_with_single_processes, finish, invite

pytestmark = [pytest.mark.gpu, pytest.mark.processes]


@pytest.fixture
def peers(commands, tmp_path):
    with Peers.on_loopback(commands, tmp_path, 2) as peers:
        peers.release()
        yield peers


def train(device, kind, options, resumes):
    """Train as a rank of a site. Each rank of device 0 has a GPU, and device 1 computes on the CPU."""
    rank = dist.get_rank()
    model = group_script.Net(device)
    if device == 0:
        torch.cuda.set_device(rank)
        model.cuda()
    model = parallel(model, kind)
    saved = torch.load("0.pt", map_location="cpu")["state"] if resumes else None
    _, results = group_script.train(model, "invitation", saved, folder="model", **options)
    if device == 0:
        assert {parameter.device for parameter in model.parameters()} == {torch.device("cuda", rank)}
        assert not torch.cuda.memory_reserved(1 - rank), "this rank has used the GPU of the other one"
    torch.save(results, f"{rank}.pt")
    dist.destroy_process_group()


def compare_job_with_cpu(peers, method, kind, options, *, resumes=False):
    experiment = invite(peers, f'method = "{method}"{IDEAL}')
    peers.sites[0].start_python(job_of(train, 2, 0, kind, options, resumes, backend=BACKEND))
    peers.sites[1].start_python(job_of(train, 1, 1, "ddp", options, resumes))
    compare_with_single_processes(peers, experiment, [(kind, 2), ("ddp", 1)], options, TOLERANCE)
    on_gpus, on_cpu = (site.output() for site in peers.sites)
    assert re.search(r"device 0 computes on cuda:0 \(.+\) \+ cuda:1 \(.+\)", on_gpus)
    assert "computes on" not in on_cpu


@needs_gpus(2)
@pytest.mark.parametrize(
    ("kind", "method", "options"),
    [
        ("ddp", "dpsgd", {"optimiser_state": ["momentum_buffer"]}),
        ("fsdp", "diloco", {"optimiser_state": ["momentum_buffer"]}),
        ("hsdp", "gradient_tracking", {}),
    ],
    ids=["ddp", "fsdp", "hsdp"],
)
def test_job_on_two_gpus_equals_one_process_on_the_cpu(peers, kind, method, options):
    compare_job_with_cpu(peers, method, kind, options)


@needs_gpus(2)
def test_checkpoint_of_fsdp_on_two_gpus_continues_in_ddp(peers):
    compare_job_with_cpu(peers, "exact_diffusion", "fsdp", {})
    compare_job_with_cpu(peers, "exact_diffusion", "ddp", {}, resumes=True)


EPOCHS = 6


def samples(*classes):
    """Return points around (1, 1) for class 0 and (5, 5) for class 1, so one class shows no boundary."""
    labels = torch.tensor(classes).repeat(64 // len(classes))
    noise = torch.randn(64, 2, generator=torch.Generator().manual_seed(0)) / 2
    return StackDataset(x=noise + 4 * labels[:, None] + 1, labels=labels)


def new_layer():
    torch.manual_seed(0)
    return nn.Linear(2, 2)


def loss_of(layer, x, labels):
    assert x.device == torch.device("cuda", int(os.environ.get("LOCAL_RANK", "0")))
    return nn.functional.cross_entropy(layer(x), labels)


def save_layer(layer):
    torch.save(layer.cpu().state_dict(), f"{os.environ.get('RANK', '0')}.pt")
    if dist.is_initialized():
        dist.destroy_process_group()


def train_by_transformers(num_ranks):
    """Learn class 0 in float16, with checkpoints."""
    from transformers import Trainer, TrainingArguments

    class Model(nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = new_layer()

        def forward(self, x, labels):
            return {"loss": loss_of(self.layer, x, labels)}

    model = Model()
    arguments = TrainingArguments(
        "out",
        num_train_epochs=EPOCHS,
        per_device_train_batch_size=8 // num_ranks,
        learning_rate=0.3,
        optim="sgd",
        lr_scheduler_type="constant",
        max_grad_norm=0,
        fp16=True,
        eval_strategy="epoch",
        save_strategy="epoch",
        disable_tqdm=True,
    )
    callback = hearsay.TrainerCallback("invitation", folder="model")
    Trainer(
        model, arguments, train_dataset=samples(0), eval_dataset=samples(0, 1), callbacks=[callback]
    ).train()
    save_layer(model.layer)


def train_by_lightning(num_ranks):
    """Learn class 1 in float16, with checkpoints."""
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = new_layer()

        def training_step(self, batch):
            return loss_of(self.layer, **batch)

        def validation_step(self, batch):
            self.log("val_loss", loss_of(self.layer, **batch), sync_dist=True)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.3)

    module = Module()
    trainer = lightning.Trainer(
        accelerator="cuda",
        devices=num_ranks,
        strategy="ddp" if num_ranks > 1 else "auto",
        precision="16-mixed",
        max_epochs=EPOCHS,
        logger=False,
        enable_progress_bar=False,
        callbacks=[hearsay.LightningCallback("invitation", folder="model")],
    )
    trainer.fit(module, DataLoader(samples(1), 8 // num_ranks), DataLoader(samples(0, 1), 32))
    save_layer(module.layer)


def on_one_gpu(main):
    """Return the code of a process that calls a function and sees one GPU, as under `hearsay launch`."""
    first = os.environ.get("CUDA_VISIBLE_DEVICES", "0").partition(",")[0]
    return (
        f"import os; os.environ['CUDA_VISIBLE_DEVICES'] = {first!r}\n"
        f"from {__name__} import {main.__name__} as main\n"
        "main(1)"
    )


@pytest.mark.parametrize("num_ranks", [pytest.param(number, marks=needs_gpus(number)) for number in (1, 2)])
def test_trainers_on_gpus_with_one_class_each_learn_both(peers, num_ranks):
    invite(peers, IDEAL)
    for site, main in zip(peers.sites, (train_by_transformers, train_by_lightning), strict=True):
        code = job_of(main, num_ranks, num_ranks, backend=BACKEND) if num_ranks > 1 else on_one_gpu(main)
        site.start_python(code, preload=TRAINER if main is train_by_transformers else "lightning")
    finish(*peers.sites)
    first, *others = (torch.load(file) for site in peers.sites for file in site.folder.glob("?.pt"))
    torch.testing.assert_close(others, [first] * (2 * num_ranks - 1))
    test = samples(0, 1).datasets
    predicted = nn.functional.linear(test["x"], **first).argmax(1)
    assert (predicted == test["labels"]).float().mean() > 0.9
    assert (peers.sites[0].folder / f"out/checkpoint-{8 * EPOCHS}/hearsay_peer.pt").exists()
    for device, site in enumerate(peers.sites):
        reports = peers.logged(device, "report")
        assert len(reports) == 8 * EPOCHS // 2
        assert sum("test_loss" in report["metrics"] for report in reports) == EPOCHS
        assert "hearsay: warning" not in site.output()
