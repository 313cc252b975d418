"""What remains of a Flower ServerApp: the initial model, the number of rounds and the configs."""

import torch
from adapter import run_client
from client_app import Net, app

torch.manual_seed(0)
run_client(
    app,
    Net(),
    num_rounds=10,
    run_config={"local-epochs": 1, "batch-size": 32},
    train_config={"lr": 0.1},
    evaluate_config={},
    score="eval_acc",
)
