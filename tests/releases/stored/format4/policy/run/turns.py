"""A policy with a memory."""

import hearsay


def decide(state):
    state.memory["calls"] = state.memory.get("calls", 0) + 1
    return hearsay.Decision(local_steps=state.memory["calls"], bits=8)
