"""A Flower ClientApp in the form of Flower's PyTorch quickstart. It knows nothing of Hearsay."""

import torch
from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from sklearn.datasets import load_digits
from torch.utils.data import DataLoader, TensorDataset

app = ClientApp()


class Net(torch.nn.Sequential):
    """A small classifier of handwritten digits."""

    def __init__(self):
        super().__init__(torch.nn.Linear(64, 32), torch.nn.ReLU(), torch.nn.Linear(32, 10))


def load_data(context: Context):
    """Return the training and test data of a node. Partition k is k + 1 times as large as the first."""
    x, y = map(torch.tensor, load_digits(return_X_y=True))
    sizes = torch.arange(context.node_config["num-partitions"]) + 1
    owners = torch.arange(len(sizes)).repeat_interleave(sizes)
    is_own = owners[torch.arange(len(y)) % len(owners)] == context.node_config["partition-id"]
    x, y = x[is_own].float() / 16, y[is_own]
    is_test = torch.arange(len(y)) % 5 == 0
    return TensorDataset(x[~is_test], y[~is_test]), TensorDataset(x[is_test], y[is_test])


@app.train()
def train(message: Message, context: Context) -> Message:
    model = Net()
    model.load_state_dict(message.content["arrays"].to_torch_state_dict())
    data, _ = load_data(context)
    config = message.content["config"]
    order = torch.Generator().manual_seed(config["server-round"])
    loader = DataLoader(data, context.run_config["batch-size"], shuffle=True, generator=order)
    optimiser = torch.optim.SGD(model.parameters(), lr=config["lr"], momentum=0.9)
    losses = []
    for _ in range(context.run_config["local-epochs"]):
        for x, y in loader:
            loss = torch.nn.functional.cross_entropy(model(x), y)
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            losses.append(loss.item())
    metrics = MetricRecord({"train_loss": sum(losses) / len(losses), "num-examples": len(data)})
    content = RecordDict({"arrays": ArrayRecord(model.state_dict()), "metrics": metrics})
    return Message(content, reply_to=message)


@app.evaluate()
def evaluate(message: Message, context: Context) -> Message:
    model = Net()
    model.load_state_dict(message.content["arrays"].to_torch_state_dict())
    x, y = load_data(context)[1].tensors
    with torch.no_grad():
        logits = model(x)
    metrics = {
        "eval_loss": torch.nn.functional.cross_entropy(logits, y).item(),
        "eval_acc": (logits.argmax(1) == y).float().mean().item(),
        "num-examples": len(y),
    }
    return Message(RecordDict({"metrics": MetricRecord(metrics)}), reply_to=message)
