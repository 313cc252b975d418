"""Runs an unchanged Flower ClientApp as one device of a run, with the messages of Flower's FedAvg."""

import os
import time

from flwr.app import DEFAULT_TTL, ArrayRecord, ConfigRecord, Context, Message, Metadata, RecordDict

import hearsay


def ask(app, context, kind, model, config):
    """Send the model to the app, and return the content and the metrics of its reply."""
    content = RecordDict({"arrays": ArrayRecord(model.state_dict()), "config": ConfigRecord(config)})
    metadata = Metadata(context.run_id, "", 0, context.node_id, "", "", time.time(), DEFAULT_TTL, kind)
    reply = app(Message(content, metadata=metadata), context)
    if reply.has_error():
        raise RuntimeError(f"the ClientApp could not {kind}: {reply.error.reason}")
    [metrics] = reply.content.metric_records.values()
    return reply.content, dict(metrics)


def run_client(
    app, model, *, num_rounds, run_config, train_config, evaluate_config, node_config=None, **options
):
    """Train a model with the app, and leave the final weights in it.

    Args:
        app: The ClientApp.
        model: The model whose `state_dict` the app receives and returns.
        num_rounds: The number of rounds.
        run_config: What `[tool.flwr.app.config]` holds in Flower.
        train_config: The config of training messages.
        evaluate_config: The config of evaluation messages; None for an app that does not evaluate.
        node_config: That of this node; by default, its partition under `hearsay launch`.
        **options: Arguments of `hearsay.join`. Without `num_samples`, the app trains once more to tell it.
    """
    device = int(os.getenv("HEARSAY_DEVICE", "0"))
    if node_config is None:
        node_config = {"partition-id": device, "num-partitions": int(os.getenv("HEARSAY_DEVICES", "1"))}
    if "num_samples" not in options:  # joining needs the number, and an app only reports it after training
        trial = Context(0, device, node_config, RecordDict(), run_config)
        _, metrics = ask(app, trial, "train", model, train_config | {"server-round": 1})
        options["num_samples"] = metrics["num-examples"]

    with hearsay.join(model, **options) as peer:
        context = Context(0, peer.device, node_config, RecordDict(), run_config)
        while peer.round < num_rounds:
            this_round = {"server-round": peer.round + 1}
            metrics = {}
            if peer.trains:
                content, metrics = ask(app, context, "train", model, train_config | this_round)
                if metrics["num-examples"] != options["num_samples"]:
                    raise ValueError(
                        f"the ClientApp reports num-examples = {metrics['num-examples']}, but this device "
                        f"has joined with {options['num_samples']}; the number must be the same in all rounds"
                    )
                [arrays] = content.array_records.values()
                model.load_state_dict(arrays.to_torch_state_dict())
            if not peer.step(metrics.pop("train_loss", None), num_samples=metrics.pop("num-examples", None)):
                raise ValueError("one call of the ClientApp is a round; set training.local_steps = 1")
            if evaluate_config is not None:
                metrics |= ask(app, context, "evaluate", model, evaluate_config | this_round)[1]
                metrics.pop("num-examples", None)
            peer.log(metrics)
