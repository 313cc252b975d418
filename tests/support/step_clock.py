"""A clock for timed rounds that only the steps of a test's script advance."""

import threading


class StepClock(threading.local):
    """Each device of a rehearsal has a thread, and so a time of its own."""

    now_s = 0.0

    def install(self, monkeypatch):
        monkeypatch.setattr("node.learning.step_timer.monotonic", lambda: self.now_s)
        return self
