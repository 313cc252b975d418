"""A custom method that moves a tenth of the way that D-PSGD would."""

import hearsay


class Ours(hearsay.Method):
    def update_(self, x, answers, step):
        for heard in answers.neighbours():
            x += 0.1 * heard.weight * (heard.values - answers.own)
