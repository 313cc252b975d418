"""Gossip with momentum, whose result depends on a tensor and a counter that it keeps between rounds."""

import hearsay


class HeavyBall(hearsay.Method):
    def __init__(self, decay=0.5):
        self.decay = decay
        self.velocity = None
        self.num_steps = 0

    def update_(self, x, answers, step):
        pull = sum(heard.weight * (heard.values - answers.own) for heard in answers.neighbours())
        self.velocity = pull if self.velocity is None else self.decay * self.velocity + pull
        self.num_steps += 1
        x += self.velocity / self.num_steps
        step.log(num_steps=self.num_steps, speed=float(self.velocity.norm()))

    def state_dict(self):
        return {"velocity": self.velocity, "num_steps": self.num_steps}

    def load_state_dict(self, state):
        self.velocity, self.num_steps = state["velocity"], state["num_steps"]
