"""Energy that arrives at random."""


def harvest(rng):
    return 0.0005 * rng.random()
