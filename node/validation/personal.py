"""`validation.verdict`: after a run, a device trains alone and fine-tunes, and compares the models.

This work is outside the simulated time and energy, like an evaluation.
"""

import json
from collections.abc import Callable
from copy import copy
from dataclasses import replace
from importlib import import_module
from math import ceil, inf
from pathlib import Path
from typing import NamedTuple

import torch
from safetensors import SafetensorError

from node.host.checkpoint import State
from node.learning.global_state.seeded import seed_generators
from node.learning.model.flat_model import FlatModel
from node.learning.model.label_scaling import label_scaling
from node.learning.model.model_file import save_model
from node.learning.model.own_scaling import OUTPUTS, OwnScaling, with_own_scaling
from node.learning.source import Share
from node.learning.supervised import Regression
from node.learning.task import Task
from node.learning.training import Trainer
from node.validation.final_rounds import AllRows, for_fine_tuning
from node.validation.ridge import ridge_predictions
from node.validation.scores import VerdictScores
from node.validation.site_scaling import input_scaling, output_scaling
from protocol.data.schema import Schema
from protocol.experiment.sections.learning import Training
from protocol.host.notes import warn
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import DECISION_OFFSETS, personal_file, verdict_file
from protocol.random_streams import Purpose, sub_seed
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.validation import Candidate, SiteVerdict

FINE_TUNING_SHARE = 0.3
"""The length of fine-tuning relative to the run."""


class _Trained(NamedTuple):
    state: State
    scaling: OwnScaling
    decision_offsets: tuple[float, ...]
    validation_errors: torch.Tensor
    validation_brier: torch.Tensor | None
    test_errors: torch.Tensor


class PersonalModels:
    """The models that one device can train without the others. Create it before the model is trained."""

    def __init__(self, welcome: Welcome, model: FlatModel, share: Share, task: Task, schema: Schema) -> None:
        self._welcome = welcome
        self._model = model
        self._share = replace(share, weight=1.0)
        self._task = task
        self._schema = schema
        self._initial = model.copy_state()
        self._stored: tuple[Path, SiteVerdict, _Trained] | None = None
        """The personal model in use, with its folder and verdict."""
        # An import sends no heartbeats. During the verdict, a busy host would count as lost.
        import_module("sklearn.linear_model")
        section = welcome.experiment.task
        self.scorer = VerdictScores(share, section, share.test, share.test_groups)
        self._chooser = None
        if share.validation:
            self._chooser = VerdictScores(share, section, share.validation, share.validation_groups)

    def judge(self, folder: Path | None, attend: Callable[[], object]) -> SiteVerdict:
        """Return the verdict, and leave the common model in place. Raises Leave.

        Args:
            folder: The device's own folder, which gets the verdict and a personal model that is preferred.
            attend: A function that is called after each round.
        """
        experiment = self._welcome.experiment
        alone = experiment.training.model_copy(update={"proximal": 0.0})
        tuning_rounds = ceil(FINE_TUNING_SHARE * experiment.rounds)
        inputs = input_scaling(self._share.train, self._schema.columns)
        common = self._model.copy_state()
        try:
            models: dict[Candidate, _Trained] = {
                "alone": self._train(self._initial, self._scaling(inputs), alone, experiment.rounds, attend),
                "common": self._train(common, {}, alone, 0, attend),
                "fine-tuned": self._train(common, {}, for_fine_tuning(alone), tuning_rounds, attend),
            }
            errors: dict[Candidate, torch.Tensor] = {"constant": self.scorer.errors_of_constant()}
            if (
                ridge := ridge_predictions(self._share, self._schema.form, experiment.task, inputs)
            ) is not None:
                errors["ridge"] = self.scorer.errors_of_labels(ridge)
            errors |= {name: one.test_errors for name, one in models.items()}
            joined = self._choose(models, "fine-tuned")
            verdict = self._verdict(errors, joined, in_use=self._choose(models, "fine-tuned", "alone"))
            if folder is not None and self._store(folder, verdict, models[verdict.in_use]):
                return verdict
            self._stored = None
            return self._verdict(errors, "common", in_use="common")
        finally:
            self._model.load_state_dict(common)

    def learn_all_rows(self, attend: Callable[[], object]) -> None:
        """Give a personal model in use its final rounds, and store it again. Raises Leave."""
        if self._stored is None:
            return
        folder, verdict, chosen = self._stored
        common = self._model.copy_state()
        try:
            self._model.load_state_dict(chosen.state)
            with with_own_scaling(self._model.module, chosen.scaling):
                steps = AllRows(self._welcome, self._model, self._share, self._scaled_task(chosen.scaling))
                for round_ in range(self._welcome.experiment.validation.final_rounds):
                    steps.train(round_)
                    attend()
            if self._model.is_finite:
                self._store(folder, verdict, chosen._replace(state=self._model.copy_state()))
            else:
                warn("the final rounds of the personal model have diverged, so it lacks them")
        finally:
            self._model.load_state_dict(common)

    def _scaling(self, inputs: OwnScaling) -> OwnScaling:
        """Return the site's own scaling of whatever the run scales. An earlier model keeps its scaling."""
        experiment = self._welcome.experiment
        if experiment.model.start_from:
            return {}
        scaling = dict(inputs) if experiment.data.standardise else {}
        if experiment.scales_labels and self._schema.label_scaling:
            scaling |= output_scaling(self._share, label_scaling(experiment, self._schema))
        return scaling

    def _verdict(
        self, errors: dict[Candidate, torch.Tensor], joined: Candidate, *, in_use: Candidate
    ) -> SiteVerdict:
        """Return the verdict on `joined`, which is the model in use unless that was trained alone."""
        baselines = [one for name, one in errors.items() if name in ("alone", "ridge")]
        joining = self.scorer.compare(errors[joined], baselines)
        if joining == "helped" and in_use == "alone":  # the validation rows have found the opposite
            joining = self.scorer.undecided
        return SiteVerdict(
            num_test=self.scorer.num_rows,
            scores=self.scorer.scores(errors),
            joining=joining,
            in_use=in_use,
            is_continued=bool(self._welcome.experiment.model.start_from),
        )

    def _train(
        self,
        start: State,
        scaling: OwnScaling,
        training: Training,
        num_rounds: int,
        attend: Callable[[], object],
    ) -> _Trained:
        """Train without exchanges, and return the model with the lowest validation loss."""
        task = self._scaled_task(scaling)
        module = self._model.module
        self._model.load_state_dict(start)
        with with_own_scaling(module, scaling):
            is_untrained = start is self._initial and not self._welcome.experiment.model.start_from
            best_round = self._fit_(task, training, num_rounds, attend, is_untrained=is_untrained)
            offsets = self.scorer.own_offsets() if best_round else self._share.decision_offsets
            return _Trained(
                self._model.copy_state(),
                scaling,
                offsets,
                self._chooser.errors_of(module, offsets) if self._chooser else torch.empty(0),
                self._chooser.brier_scores(module) if self._chooser else None,
                self.scorer.errors_of(module, offsets),
            )

    def _scaled_task(self, scaling: OwnScaling) -> Task:
        """Return the task whose loss is relative to the site's own scale of the labels."""
        task = self._task
        if OUTPUTS in scaling and isinstance(task, Regression) and task.deviations is not None:
            deviations = task.deviations * scaling[OUTPUTS][1].to(task.deviations)
            task = copy(task)
            task.deviations = deviations
        return task

    def _fit_(
        self,
        task: Task,
        training: Training,
        num_rounds: int,
        attend: Callable[[], object],
        *,
        is_untrained: bool,
    ) -> int:
        """Train the model, leave it at its best round, and return that round."""
        experiment = self._welcome.experiment
        device = self._welcome.device
        model = self._model
        seed = sub_seed(experiment.seed, Purpose.VALIDATION, a=1 + device)
        seed_generators(seed)  # so that a resumed run has the same dropout
        torch.cuda.manual_seed_all(seed)
        trainer = Trainer(
            model,
            self._share,
            training,
            task,
            seed=experiment.seed,
            device=device,
            num_rounds=num_rounds,
            caps_loss=experiment.caps_loss,
        )
        best = model.copy_state()
        best_round = 0
        # A model that overfits at once has a higher loss than a random one, but is the better baseline.
        best_loss = inf if is_untrained else trainer.validate()[0]
        for rounds_done in range(1, num_rounds + 1):
            trainer.local_sgd(
                training.steps_per_round(len(self._share.train), device), round_=rounds_done - 1
            )
            attend()
            if not experiment.validation.is_due(rounds_done, num_rounds):
                continue
            if (loss := trainer.validate()[0]) <= best_loss:
                best = model.copy_state()
                best_round = rounds_done
                best_loss = loss
            if experiment.validation.has_stalled(rounds_done, best_round):
                break
        model.load_state_dict(best)
        return best_round

    def _choose(self, models: dict[Candidate, _Trained], *personal: Candidate) -> Candidate:
        """Return the common model, unless the validation rows clearly prefer one of some others."""
        if self._chooser is None:
            return "common"
        names: tuple[Candidate, ...] = ("common", *personal)
        brier = {name: one for name in names if (one := models[name].validation_brier) is not None}
        return self._chooser.choose({name: models[name].validation_errors for name in names}, brier)

    def _store(self, folder: Path, verdict: SiteVerdict, chosen: _Trained) -> bool:
        """Write the personal model and then the verdict, which puts it into use; return False on failure."""
        device = self._welcome.device
        try:
            if verdict.in_use != "common":
                self._model.load_state_dict(chosen.state)
                metadata = {
                    "run_id": self._welcome.run_id,
                    "device": str(device),
                    DECISION_OFFSETS: json.dumps(chosen.decision_offsets),
                }
                with (
                    with_own_scaling(self._model.module, chosen.scaling),
                    atomic_file(folder / personal_file(device), flushed=True) as draft,
                ):
                    save_model(self._model, draft, metadata, is_personal=True)
                self._stored = (folder, verdict, chosen)
            with atomic_file(folder / verdict_file(device), flushed=True) as draft:
                draft.write_text(verdict.model_dump_json(indent=2) + "\n", encoding="utf-8")
        except (OSError, SafetensorError) as error:
            warn(f"the verdict cannot be stored ({error}), so the common model is in use")
            return False
        return True


def remove_verdict(folder: Path, device: int) -> None:
    """Remove what an earlier process of a resumed run has stored for another common model."""
    for name in (verdict_file(device), personal_file(device)):
        (folder / name).unlink(missing_ok=True)
