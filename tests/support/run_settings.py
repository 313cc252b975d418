"""Settings of runs that several transports are compared on."""

LONG = "rounds=1000000"
PACED = 'fault=[{kind="slow",devices=[0,1,2,3],round=0,rounds=1000000,wall_s=0.05}]'
"""Keeps a long run from taking all cores while a test waits for a timeout."""
GOES_ON = 'fault=[{kind="mute",devices=[0],neighbours=[0],round=0}]'
"""Hits no frame. With a fault, a run continues after the loss of a device, instead of going back."""


def same(first, second):
    """Return whether two runs ended with the same parameters, bit for bit."""
    first, second = first.parameters(), second.parameters()
    assert len(first) == 4
    return first.keys() == second.keys() and all((first[name] == second[name]).all() for name in first)


ARQ = ("radio.arq=selective_repeat",)
