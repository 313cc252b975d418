"""The ServerApp of `flower_superlink.py`: Flower's FedAvg over all clients, without evaluation."""

import json
from pathlib import Path
from time import perf_counter, sleep

import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Context, Message  # type: ignore[import-not-found]
from flwr.serverapp import Grid, ServerApp  # type: ignore[import-not-found]
from flwr.serverapp.strategy import FedAvg  # type: ignore[import-not-found]

app = ServerApp()


@app.main()  # type: ignore[untyped-decorator]
def serve(grid: Grid, context: Context) -> None:
    """Run all rounds from `first.npz` in the run's folder, and write their times to `rounds.json`."""
    config = context.run_config
    folder = Path(config["folder"])
    strategy = FedAvg(min_train_nodes=config["devices"], min_available_nodes=config["devices"])
    arrays = ArrayRecord(list(np.load(folder / "first.npz").values()))
    rounds = []
    for number in range(1, config["rounds"] + 1):
        start_s = perf_counter()
        messages = list(strategy.configure_train(number, arrays, ConfigRecord(), grid))
        replies = _send_and_receive(grid, messages, config["poll-wall-s"])
        arrays, metrics = strategy.aggregate_train(number, replies)
        rounds.append({"wall_s": perf_counter() - start_s, "start_cpu_s": metrics["start_cpu_s"]})
    (folder / "rounds.json").write_text(json.dumps(rounds), encoding="utf-8")


def _send_and_receive(grid: Grid, messages: list[Message], poll_wall_s: float) -> list[Message]:
    """Replace `Grid.send_and_receive`, which polls only every 3 s. A failed client ends the run."""
    awaited = set(grid.push_messages(messages))
    replies = []
    while awaited:
        sleep(poll_wall_s)
        for reply in grid.pull_messages(awaited):
            if reply.has_error():
                raise RuntimeError(f"a client failed: {reply.error.reason}")
            awaited.remove(reply.metadata.reply_to_message_id)
            replies.append(reply)
    return replies
