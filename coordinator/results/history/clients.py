"""The final scores of clients that have test rows of their own."""

from coordinator.results.history.history import History
from protocol.wire.messages.from_device import ClientScore


def client_scores(run: History) -> list[ClientScore]:
    """Return the scores that servers have reported, or else those of devices with their own test samples."""
    if run.clients:
        return [one for _, one in sorted(run.clients.items())]
    started, values = run.started, {name: run.last_values(name) for name in run.metrics}
    return [
        ClientScore(
            client=device,
            name=name,
            device=device,
            num_samples=started.num_samples[device],
            num_test=started.num_test[device],
            metrics={metric: own[device] for metric, own in values.items() if device in own},
        )
        for device, name in enumerate(started.client_names)
        if started.num_samples[device] or started.num_test[device]
    ]
