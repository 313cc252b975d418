"""Follows a script's model through steps and exchanges, and warns where training and averaging part."""

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from hashlib import blake2b
from threading import get_ident
from typing import NamedTuple
from weakref import WeakKeyDictionary
from zlib import crc32

import numpy as np
import torch
from torch.optim import Optimizer

from node.host.checkpoint import State
from node.script.checks.probe import SAMPLE_SIZE, Probe, Row, checksum, name_tensors, on_host
from node.script.checks.samplers import sampler_warnings
from node.script.checks.unaveraged import UnaveragedTraining
from node.script.checks.unshared import (
    Unshared,
    copy_of_weights,
    is_data_parallel,
    is_of_torch,
    parameters_of,
    tensors_in,
)
from node.script.group import Group
from node.script.model import ScriptModel
from node.script.optimiser_state import SECOND_MOMENTS
from node.script.step_hooks import AFTER_STEP, BEFORE_STEP, HookHandle, uncompiled
from protocol.arrays import Float32s
from protocol.experiment.experiment import Experiment
from protocol.host.notes import warn

CHECK_EVERY = 256
"""Rounds between two full checks; before that, they are in rounds 1, 2, 4, 8 and so on."""
MAX_WATCHED_STEPS = 8
"""Steps of such a round after which the parameters are sampled."""
MIN_STEPS = 5
"""Steps after which a momentum no longer resembles weights that began at zero."""
MAX_UPDATES = 8
"""Steps of each optimiser per `peer.step()`; the critic of a GAN often takes five."""
MAX_IDLE_STEPS = 100
MAX_LOGGED = 4096
ROUNDING = 1e-5
_PLAIN_STATE = (
    *("_first", "_own", "_expected", "_mark", "_marked", "_checksum", "_averaged", "_scored", "_warned"),
    *("_num_rounds", "_num_steps", "_num_counted", "_num_optimisers"),
    *("_has_trained", "_has_torch_step", "_is_full"),
)
"""Stored epochs have these names."""


def _fingerprint(row: Row) -> int:
    """Return a number that recognises a model, also in another process."""
    return crc32(on_host(row).tobytes())


def is_checked_round(number: int) -> bool:
    """Return whether a round, counted from 1, has a full check."""
    return number.bit_count() == 1 or number % CHECK_EVERY == 0


class _Exchange(NamedTuple):
    """Samples before and after an exchange."""

    own: Float32s
    average: Float32s


class _Logged(NamedTuple):
    """A model for which the script has logged metrics."""

    metrics: dict[str, float]
    step: int = 0


class Checks:
    """The checks of one device; they only read the model. given: the optimisers of `join`, with wrappers."""

    def __init__(
        self,
        experiment: Experiment,
        model: ScriptModel,
        given: Sequence[object],
        device: int,
        *,
        group: Group,
        allows_unaveraged: bool,
    ) -> None:
        self._group = group
        self._experiment, self._model, self._given = experiment, model, given
        self._averages = experiment.aggregation.kind != "none" and experiment.devices > 1
        self._must_train = device >= experiment.aggregation.num_servers
        self._probe, self._unshared = Probe(model), Unshared(model, experiment.model)
        self._unaveraged = UnaveragedTraining(model, experiment.model)
        if allows_unaveraged or not self._averages:
            self._unaveraged.remove()
        self._num_updates = 0
        """Optimiser steps that have changed averaged parameters."""
        self._rows = WeakKeyDictionary[Optimizer, list[int]]()
        """The averaged parameters of each optimiser that has taken a step, whether `join` got it or not."""
        self._num_optimisers = 0
        """Those among them that have averaged parameters."""
        self._usual: Optimizer | None = None
        """An optimiser whose further steps in this round are not watched."""
        self._warned = set[str]()
        self._num_rounds = self._num_steps = self._steps_in_round = 0
        self._num_counted = 0
        """The steps outside rests; only they are expected to change the model."""
        self._has_trained = self._has_torch_step = False
        self._steps_hash = ""
        self._is_full = True
        """Whether this round has a full check."""
        self._final = 0
        self._marked = 0
        """The row by which a model is recognised; it is read after every step."""
        self._logged: dict[int, _Logged] = {}
        self._averaged = deque[int](maxlen=MAX_LOGGED)
        """The models after the last exchanges; a script may restore its best one without logging it."""
        self._scored: dict[str, tuple[int, int]] = {}
        """The step and the model of the last value of each metric."""
        self.restart()
        self._thread = get_ident()
        self._inspect = uncompiled(self._inspect_optimiser)
        self._sample = uncompiled(self._after_step)
        self._pre_hook = BEFORE_STEP.add(self._before_step)
        self._post_hook: HookHandle | None = None

    def restart(self) -> None:
        """Accept the model as it is: the first one, or that of a checkpoint."""
        self._first = self._own = self._probe.read()
        self._checksum = checksum(self._model.parameters)
        self._last: _Exchange | None = None
        self._expected: Float32s | None = None
        """The sample as the exchange or an optimiser has left it."""
        self._stepped: list[int] | None = None
        """The rows of that optimiser."""
        self._mark: Row | None = None
        self._unshared.checksums.clear()
        self._check_unshared()

    def state_dict(self) -> State:
        """Return what the checks know between two rounds. It decides the scores of a restored best model."""
        return {
            "plain": {name: getattr(self, name) for name in _PLAIN_STATE},
            "exchanges": [self._last] if self._last else [],
            "logged": self._logged,
            "learning": {"num_updates": self._num_updates},
        }

    def load_state_dict(self, state: State) -> None:
        """Continue from such a state, once the model has its values."""
        vars(self).update(state["plain"])
        self._num_updates = state["learning"]["num_updates"]
        # Epochs of release 0.10 also have earlier exchanges, and a flag between metrics and step.
        self._last = _Exchange(*state["exchanges"][-1]) if state["exchanges"] else None
        self._logged = {model: _Logged(one[0], one[-1]) for model, one in state["logged"].items()}
        self._watch_steps(is_on=self._is_full)

    @property
    def optimisers_in_use(self) -> list[Optimizer]:
        """Those that have changed averaged parameters, whether `join` got them or not."""
        return [optimiser for optimiser, rows in self._rows.items() if rows]

    @property
    def is_idle(self) -> bool:
        """Whether the script cannot have trained yet, so that only loading has changed its model."""
        return not self._num_updates and (bool(self._given) or not self._must_train)

    @property
    def skips_steps(self) -> bool:
        """Whether the optimisers of `join` have taken no step, so that only loading has changed the model."""
        return bool(self._given) and not self._num_updates

    def has_other_weights(self) -> bool:
        """Return whether weights have been loaded since `restart`: most of them, or a wholly new layer.

        Rescaling, a small update of one layer and initialising a norm from a batch belong to the first step.
        """
        first = self._first.astype(np.float64)
        sample = self._probe.read()
        sizes = self._probe.sizes
        with np.errstate(all="ignore"):
            factors = np.nan_to_num((sample * first).sum(1) / np.square(first).sum(1))
            scaled = np.where(abs(factors - 1) < 0.1, factors, 1)[:, None] * first
            is_changed = np.isclose(sample, scaled, rtol=ROUNDING, atol=1e-7, equal_nan=True).mean(1) < 0.5
            is_new = (first.std(1) > 0) & (
                np.linalg.norm(sample - first, axis=1) > np.linalg.norm(first, axis=1) / 2
            )
        return bool(sizes[is_changed].sum() > 0.5 * sizes.sum() or (is_changed & is_new).any())

    def remove(self) -> None:
        """Stop following the optimisers."""
        self._pre_hook.remove()
        self._unaveraged.remove()
        self._watch_steps(is_on=False)

    def _watch_steps(self, *, is_on: bool) -> None:
        if self._post_hook:
            self._post_hook.remove()
        self._post_hook = AFTER_STEP.add(self._sample) if is_on else None

    def step(self, *, ends_round: bool, rests: bool) -> None:
        """Note a local step, which will be discarded if the script rests; raises BadInput."""
        self._unaveraged.refuse()
        if rests:
            self._stepped = None
        else:
            self._num_counted += 1
        self._num_steps += 1
        self._steps_in_round += 1
        if self._stepped is None:  # a step without an optimiser
            self._expected = None
        if ends_round:
            return
        self._mark = self._probe.read_row(self._marked)
        if self._is_full and self._steps_in_round == 1 and self._last and not self._has_torch_step:
            (own, average), distance = self._last, self._probe.distance
            with np.errstate(all="ignore"):
                if distance(self._probe.read(), own) < 0.2 * distance(average, own):
                    self._overwritten(
                        "the model", "by the next step, which starts from a copy of the weights"
                    )

    def before_exchange(self) -> None:
        """Check the model after the local steps of a round; x has its values."""
        self._own = self._probe.read(is_gathered=True)
        if self._stepped:
            self._compare(self._own, self._stepped)
        if not self._has_trained and (total := checksum(self._model.parameters)) != self._checksum:
            self._has_trained, start = True, self._last.average if self._last else self._first
            self._marked = int((self._own != start).sum(1).argmax())
            # Adam's first step depends only on the signs of the gradients, but its state on their values.
            total += sum(
                checksum(one)
                for optimiser in self._rows
                for one in tensors_in(getattr(optimiser, "state", None), 2)
            )
            self._steps_hash = blake2b(b"%d" % total + self._own.tobytes(), digest_size=8).hexdigest()
        if self._is_full:
            self._check_all(has_ended=False)

    def after_exchange(self) -> str:
        """Note the average; return the `steps_hash` for the report."""
        self._note_average()
        steps_hash, self._steps_hash, self._steps_in_round = self._steps_hash, "", 0
        self._num_rounds += 1
        self._is_full = is_checked_round(self._num_rounds + 1)
        if self._is_full or self._post_hook:
            self._watch_steps(is_on=self._is_full)
        return steps_hash

    def after_exact_average(self) -> None:
        """Take the common model for the result of the last exchange."""
        if self._last is None:
            self.restart()
        else:
            self._note_average()

    def after_late_result(self) -> None:
        """Accept that an exchange has moved the model, possibly amid the steps of the next round."""
        if not self._steps_in_round:
            self.after_exact_average()
            return
        self._expected = None
        self._stepped = None
        self._mark = self._probe.read_row(self._marked)

    def _note_average(self) -> None:
        self._expected, self._stepped, self._usual = self._probe.read(is_gathered=True), None, None
        self._last, self._mark = _Exchange(self._own, self._expected), self._expected[self._marked]
        self._averaged.append(_fingerprint(self._expected[self._marked]))
        if not self._has_trained:
            self._checksum = checksum(self._model.parameters)

    def log(self, metrics: dict[str, float]) -> None:
        """Note which model these metrics are of."""
        model = self._identify()
        self._scored |= dict.fromkeys(metrics, (self._num_steps, model))
        known = self._logged.pop(model, None)
        is_trained = self._mark is None or model == _fingerprint(self._mark)
        if known:
            self._logged[model] = known._replace(metrics=known.metrics | metrics)
        elif self._model.optimiser_state.is_evaluating:
            self._logged[model] = _Logged(metrics, self._num_steps)
            if self._steps_in_round:  # it is no restored model, so the closing exchange averages it
                self._mark = self._probe.read_row(self._marked)
        elif is_trained:
            self._logged[model] = _Logged(metrics, self._num_steps)
        if len(self._logged) > MAX_LOGGED:
            del self._logged[next(iter(self._logged))]

    def end(self, *, is_stopped: bool) -> tuple[dict[str, float], dict[str, int]]:
        """Check the final model; return its metrics if it was restored, and `Report.scored_after`."""
        self._check_all(has_ended=True)
        model, (restored, names) = self._identify(), self.find_other_weights()
        self._averages &= not is_stopped  # a stop may come amid a step or an exchange
        if names:
            self._warn(
                f"{'the model' if self._steps_in_round else names}: overwritten after the last exchange, so "
                "the saved model is not the average; load other weights only after leaving the run, or "
                "follow an EMA or SWA with peer.average(exact=True)"
            )
        if self._num_updates > MAX_UPDATES * self._num_optimisers * self._num_steps > 0:
            self._warn(
                "the optimiser takes far more steps than peer.step() counts, so the devices average too "
                "seldom; call peer.step() after each optimiser.step(), and set training.local_steps for "
                "longer rounds"
            )
        metrics = restored.metrics if restored else {}
        # The marked values may stand still, as in a layer that was frozen or in a large embedding.
        recent = 0 if restored else self._num_steps - 1
        others = {
            name: step
            for name, (step, of) in self._scored.items()
            if (of != model or step < recent) and name not in metrics
        }
        self._final = model
        self._stepped = None  # a closing round must not take restored weights for an overwritten average
        return metrics, others

    def log_after_end_(self, names: Iterable[str], scored_after: dict[str, int]) -> None:
        """Update the result of `end` for later metrics, which may be those of another model."""
        try:
            model = self._identify()
        except AttributeError, RuntimeError:  # the parameter is gone, as after removing a weight norm
            model = -1  # no fingerprint has this value
        for name in names:
            scored_after.pop(name, None)
            if model != self._final:
                scored_after[name] = known.step if (known := self._logged.get(model)) else self._num_steps

    def find_other_weights(self) -> tuple[_Logged | None, str]:
        """Return the earlier model that the script has restored, or else the overwritten tensors."""
        model, sample = self._identify(), self._probe.read()
        expected, restored = sample.copy(), None
        if self._last and self._mark is not None:
            expected[self._marked] = mark = on_host(self._mark)
            expected = expected if self._steps_in_round else self._last.average
            unlogged = _Logged({}) if model in self._averaged else None
            restored = self._logged.get(model, unlogged) if model != _fingerprint(mark) else None
        return restored, "" if restored else self._replaced(sample, expected, range(len(sample)))

    def _identify(self) -> int:
        return _fingerprint(self._probe.read_row(self._marked))

    def _before_step(self, optimiser: Optimizer, *_: object) -> None:
        if optimiser is self._usual:  # most steps end here, which keeps the checks cheap for small models
            self._mark = None
            self._num_updates += 1
            return
        if torch.compiler.is_compiling():
            return
        rows, expected = self._rows.get(optimiser), self._expected
        if rows is None or (
            rows and expected is not None and self._probe.read().tobytes() != expected.tobytes()
        ):
            self._inspect(optimiser)
        elif rows:
            self._expected = self._mark = None
            self._usual = None if self._is_full else optimiser
        self._num_updates += bool(self._rows.get(optimiser))

    def _inspect_optimiser(self, optimiser: Optimizer) -> None:
        # Reading values would break the capture of a CUDA graph.
        if get_ident() != self._thread or getattr(optimiser, "defaults", {}).get("capturable"):
            return
        if (rows := self._rows.get(optimiser)) is None:
            own, probe = {id(p) for p in parameters_of(optimiser) if p.requires_grad}, self._probe
            rows = self._rows[optimiser] = [k for k in range(len(probe.names)) if id(probe.tensor(k)) in own]
            if len(rows) < len(own):
                self._unshared.watch(p for p in parameters_of(optimiser) if isinstance(p, torch.nn.Parameter))
            self._num_optimisers = sum(map(bool, self._rows.values()))
            self._has_torch_step |= bool(rows) and is_of_torch(optimiser)
        if rows:
            if self._expected is not None:
                self._compare(self._probe.read(), rows)
            self._expected = self._mark = None

    def _after_step(self, optimiser: Optimizer, *_: object) -> None:
        if self._steps_in_round < MAX_WATCHED_STEPS and (rows := self._rows.get(optimiser)):
            self._expected, self._stepped = self._probe.read(), rows

    def _compare(self, sample: Float32s, rows: Iterable[int]) -> None:
        if self._expected is not None and (names := self._replaced(sample, self._expected, rows)):
            self._overwritten(names, "outside the optimiser's step, as by load_state_dict")

    def _overwritten(self, names: str, how: str) -> None:
        self._warn(
            f"{names}: the average is overwritten {how}; continue from the parameters as peer.step() leaves "
            "them, and list personal parts in model.local",
            kind="overwritten",
        )

    def _replaced(self, sample: Float32s, expected: Float32s, rows: Iterable[int]) -> str:
        """Name the parameters in which most values have moved, by a distance like that of the last exchange.

        Clipping, pruning, normalising, weight decay, rounding and noise keep the average, and do not count.
        """
        if self._last is None or sample.tobytes() == expected.tobytes():
            return ""
        if self._model.optimiser_state.is_evaluating:
            return ""
        with np.errstate(all="ignore"):
            mixed, edit = self._last.average - self._last.own, sample - expected
            is_mixed = abs(mixed) > ROUNDING * abs(expected)
            low, high = sample.min(1, keepdims=True), sample.max(1, keepdims=True)
            is_edited = is_mixed & (low < sample) & (sample < high) & (sample != 0) & (edit != 0)
            is_rounded = ~(sample.view(np.uint32) & 0x1FFF).any(1) & (expected.view(np.uint32) & 0x1FFF).any(
                1
            )
            is_far = np.linalg.norm(edit * is_edited, axis=1) > 0.4 * np.linalg.norm(mixed, axis=1)
            # Scaling changes small values little; with enough values, each may have its own factor.
            share = np.linalg.norm(edit, axis=1) / np.linalg.norm(expected, axis=1)
            limit = share * np.where(self._probe.sizes < SAMPLE_SIZE, 1.01, 4)
            is_scaled = (abs(edit) <= limit[:, None] * abs(expected)).all(1)
            found = is_far & ~is_rounded & (2 * is_edited.sum(1) > is_mixed.sum(1))
            # Other weights take back the exchange, the training or the values themselves; noise does not.
            found &= (found & ~is_scaled).any() and any(
                self._probe.are_related(edit, one, found) for one in (mixed, expected - self._first, expected)
            )
        found |= is_mixed.any(1) & edit.any(1) & (sample == self._last.own).all(1)  # however small it is
        return name_tensors([self._probe.names[row] for row in rows if found[row]])

    def _check_all(self, *, has_ended: bool) -> None:
        self._check_unshared()
        if not (self._num_rounds or self._group.ranks) and is_data_parallel(self._model.module):
            warn(
                "a DistributedDataParallel wraps the model, and averages gradients outside the simulated "
                "network, while its replicas get different averages; pass hearsay.join the wrapper on all "
                "ranks to make them one device, or remove the wrapper, and call the module itself"
            )
        every: Collection[int] = {row for rows in self._rows.values() for row in rows}
        holders = [*self._rows.items(), *((one, every or range(len(self._first))) for one in self._given)]
        state = self._model.optimiser_state
        known = {str(key) for one in state.of(self._probe.tensor(self._marked)) for key in one}
        for optimiser, rows in holders if self._num_counted >= MIN_STEPS else ():
            if (key := copy_of_weights(optimiser, self._probe, rows, state)) is not None:
                # With non-IID data, different second moments cost a few more points of accuracy.
                keys = sorted(
                    {*state.keys, str(key), *(one for one in known if one.endswith(SECOND_MOMENTS))}
                )
                remedy = f"pass optimiser_state={keys} to hearsay.join or the callback"
                self._warn(
                    f"the optimiser {type(optimiser).__name__} holds a copy of the weights, which is not "
                    "averaged and can undo the averages; "
                    + (remedy if key else "use one without a copy, such as torch.optim.AdamW")
                )
        if not self._num_rounds:
            for line in sampler_warnings(self._group.size):
                self._warn(line)
        is_late = self._num_counted >= (MIN_STEPS if has_ended else MAX_IDLE_STEPS)
        if is_late and self._num_rounds and self._must_train and not self._has_trained:
            self._warn(
                "no step has changed the joined model; train that module, not a copy, at a rate above 0"
            )
        elif is_late and self._has_trained and state.unseen:
            self._warn(
                f"optimiser_state: no optimiser has {min(state.unseen)!r}; choose from {sorted(known)}"
            )

    def _check_unshared(self) -> None:
        given = (one for one in self._given if isinstance(one, Optimizer))
        for line in self._unshared.warnings(dict.fromkeys((*given, *self._rows))):
            self._warn(line)

    def _warn(self, line: str, kind: str = "") -> None:
        if self._averages and (kind or line) not in self._warned:
            self._warned.add(kind or line)
            warn(line)
