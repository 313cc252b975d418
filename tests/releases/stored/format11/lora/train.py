"""Trains LoRA adapters of a frozen network with made-up weights."""

import torch
from peft import LoraConfig, get_peft_model

import hearsay

x = torch.linspace(0, 200, 192).sin().reshape(3, 16, 4)
y = (x[..., 0] > x[..., 2]).long()


def base():
    network = torch.nn.Sequential(torch.nn.Linear(4, 6), torch.nn.Tanh(), torch.nn.Linear(6, 2))
    values = torch.arange(44.0).square().sin() / 2
    torch.nn.utils.vector_to_parameters(values, network.parameters())
    return network


if __name__ == "__main__":
    torch.manual_seed(0)
    model = get_peft_model(base(), LoraConfig(r=2, lora_alpha=4, lora_dropout=0.1, target_modules=["0", "2"]))
    optimiser = torch.optim.AdamW([one for one in model.parameters() if one.requires_grad], lr=0.05)
    with hearsay.join(model, optimiser) as peer:
        for epoch in peer.epochs(4):
            model.train()
            for rows in torch.randperm(16).split(8):
                loss = torch.nn.functional.cross_entropy(model(x[peer.device, rows]), y[peer.device, rows])
                optimiser.zero_grad()
                loss.backward()
                optimiser.step()
                peer.step(loss)
            peer.log(accuracy=(model.eval()(x[2]).argmax(1) == y[2]).float().mean())
