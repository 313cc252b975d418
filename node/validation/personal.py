"""`validation.verdict`: after a run, a device trains alone and fine-tunes, and compares the models.

This work is outside the simulated time and energy, like an evaluation.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from math import ceil
from pathlib import Path
from typing import NamedTuple

import torch
from safetensors import SafetensorError

from node.host.checkpoint import State
from node.learning.data.source import Share
from node.learning.global_state.seeded import seed_generators
from node.learning.model.flat_model import FlatModel
from node.learning.model.model_file import save_model
from node.learning.task import Task
from node.learning.training import Trainer
from node.validation.scores import VerdictScores
from protocol.experiment.sections.learning import Training
from protocol.host.notes import warn
from protocol.host.storage.files import atomic_file
from protocol.host.storage.run_files import DECISION_OFFSETS, personal_file, verdict_file
from protocol.random_streams import Purpose, sub_seed
from protocol.wire.messages.from_coordinator import Welcome
from protocol.wire.messages.validation import Candidate, SiteVerdict

MIN_VALIDATION_ROWS = 50
MIN_GAIN = 0.05
"""A personal model must lower the validation loss by this share, since these rows also chose its round."""
FINE_TUNING_SHARE = 0.3
"""The length of fine-tuning relative to the run."""


class _Trained(NamedTuple):
    state: State
    decision_offsets: tuple[float, ...]
    validation_loss: float
    test_errors: torch.Tensor


class PersonalModels:
    """The models that one device can train without the others. Create it before the model is trained."""

    def __init__(self, welcome: Welcome, model: FlatModel, share: Share, task: Task) -> None:
        self._welcome = welcome
        self._model = model
        self._share = replace(share, weight=1.0)
        self._task = task
        self._initial = model.copy_state()
        self.scorer = VerdictScores(share, welcome.experiment.task)

    def judge(self, folder: Path | None, attend: Callable[[], object]) -> SiteVerdict:
        """Return the verdict, and leave the common model in place. Raises Leave.

        Args:
            folder: The device's own folder, which gets the verdict and a personal model that is preferred.
            attend: A function that is called after each round.
        """
        experiment = self._welcome.experiment
        alone = experiment.training.model_copy(update={"proximal": 0.0})
        slower = {"learning_rate": alone.learning_rate / 2, "schedule": "cosine", "warmup_steps": 0}
        tuning_rounds = ceil(FINE_TUNING_SHARE * experiment.rounds)
        common = self._model.copy_state()
        try:
            models: dict[Candidate, _Trained] = {
                "alone": self._train(self._initial, alone, experiment.rounds, attend),
                "common": self._train(common, alone, 0, attend),
                "fine-tuned": self._train(common, alone.model_copy(update=slower), tuning_rounds, attend),
            }
            errors: dict[Candidate, torch.Tensor] = {"constant": self.scorer.errors_of_constant()}
            errors |= {name: one.test_errors for name, one in models.items()}
            verdict = SiteVerdict(
                num_test=self.scorer.num_rows,
                scores=self.scorer.scores(errors),
                joining=self.scorer.compare(errors[self._preferred(models, "fine-tuned")], errors["alone"]),
                in_use=self._preferred(models, "fine-tuned", "alone"),
                is_continued=bool(experiment.model.start_from),
            )
            is_stored = folder is not None and self._store(folder, verdict, models[verdict.in_use])
            return verdict if is_stored else verdict.model_copy(update={"in_use": "common"})
        finally:
            self._model.load_state_dict(common)

    def _train(
        self, start: State, training: Training, num_rounds: int, attend: Callable[[], object]
    ) -> _Trained:
        """Train without exchanges, and return the model with the lowest validation loss."""
        experiment = self._welcome.experiment
        device = self._welcome.device
        model = self._model
        model.load_state_dict(start)
        seed = sub_seed(experiment.seed, Purpose.VALIDATION, a=1 + device)
        seed_generators(seed)  # so that a resumed run has the same dropout
        torch.cuda.manual_seed_all(seed)
        trainer = Trainer(
            model,
            self._share,
            training,
            self._task,
            seed=experiment.seed,
            device=device,
            num_rounds=num_rounds,
        )
        best = start
        best_round = 0
        best_loss = trainer.validate()[0]
        for rounds_done in range(1, num_rounds + 1):
            trainer.local_sgd(training.steps_per_round(len(self._share.train)), round_=rounds_done - 1)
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
        offsets = self.scorer.own_offsets() if best_round else self._share.decision_offsets
        return _Trained(best, offsets, best_loss, self.scorer.errors_of(model.module, offsets))

    def _preferred(self, models: dict[Candidate, _Trained], *personal: Candidate) -> Candidate:
        """Return the common model, or the last of the personal ones that clearly beats those before it."""
        preferred: Candidate = "common"
        if len(self._share.validation or ()) >= MIN_VALIDATION_ROWS:
            for name in personal:
                if models[name].validation_loss < (1 - MIN_GAIN) * models[preferred].validation_loss:
                    preferred = name
        return preferred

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
                with atomic_file(folder / personal_file(device), flushed=True) as draft:
                    save_model(self._model, draft, metadata, is_personal=True)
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
