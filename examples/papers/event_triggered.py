"""Event-triggered gossip: a device sends only when its model is far from the one that it sent last.

The threshold falls with the rounds, so that the devices still come to agree. The example follows no paper in
particular. It mixes only the models that arrive, and keeps no copies of earlier ones, so the mean over
devices is not preserved. A silent device still receives, and its slot stays unused: it saves energy, but no
simulated time. The third variant sends about as rarely on a fixed schedule.
"""

import sys

import hearsay


class EventTriggered(hearsay.Method):
    """Plain gossip among the devices that send."""

    reads_each = False

    def __init__(self, threshold=0.2):
        self.threshold, self.sent = threshold, None

    def message_spec(self, num_values):
        return hearsay.MessageSpec(optional=True)

    def begin_round(self, x):
        if self.sent is None:  # all devices begin with the same model
            self.sent = x.clone()

    def message(self, x, step):
        rests = step.decisions and not step.decisions[step.device]["sends"]  # as with an empty battery
        if rests or (x - self.sent).norm() < self.threshold / (1 + step.round / 100):
            return None
        self.sent = x.clone()
        return x

    def update_(self, x, answers, step):
        answers.mix_(x, step.size)

    def state_dict(self):
        return {"sent": self.sent}

    def load_state_dict(self, state):
        self.sent = state["sent"]


if __name__ == "__main__":
    quick = "--quick" in sys.argv
    variants = {"always": {"method": "dpsgd"}, "event-triggered": {"aggregation.method": EventTriggered}}
    if not quick:
        variants["every third step"] = {"method": "dpsgd", "training.local_steps": 3, "rounds": 27}
    results = hearsay.compare(
        {
            "devices": 3 if quick else 8,
            "rounds": 2 if quick else 80,
            "model.kind": "mlp",
            "training": {"local_steps": 1, "learning_rate": 0.05},
            "device": {"cycles_per_sample": "auto", "tx_circuit_power_w": 0.0},
            "radio.grid": "fitted",
            "transport.kind": "memory",
        },
        variants,
        seeds=[101] if quick else [101, 102, 103],
        out="runs/event_triggered",
        target=0.9,
    )
    print(results)
    results.plot("runs/event_triggered.png", x="joules")
