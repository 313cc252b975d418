"""Tasks that learn from solutions of problems: those of the data, or those of a teacher."""

from collections.abc import Callable, Mapping, Sequence
from statistics import fmean
from typing import TypeAlias

import torch
from torch import nn

from node.learning.source import Share
from node.learning.task import Samples
from node.workloads.language.byte_policy import BytePolicy, LinePolicy
from node.workloads.language.decoding import printable
from node.workloads.language.policy import Pair, Policy
from node.workloads.language.problems import Problem, is_packed, line_encoding, problems_of, samples_like
from node.workloads.language.rewards import RIGHT, create_reward, is_sum
from node.workloads.language.tasks import LanguageTask
from node.workloads.language.token_policy import TokenPolicy, has_tokenizer
from protocol.errors import BadInput
from protocol.experiment.base.custom_component import is_custom
from protocol.experiment.sections.learning import TaskSection
from protocol.host.progress import report_progress

SAMPLE_PROBLEMS = 3


def policy_of(model: nn.Module, x: torch.Tensor, settings: TaskSection) -> Policy:
    """Return the policy of a model for problems in the form of these samples."""
    if has_tokenizer(model):
        return TokenPolicy(model, settings.max_tokens, chat_template=settings.chat_template)
    if is_packed(x):
        return BytePolicy(model, settings.max_tokens)
    return LinePolicy(model, settings.max_tokens, x.shape[1], line_encoding(x))


def example_tokens(model: nn.Module, x: torch.Tensor, settings: TaskSection) -> torch.Tensor:
    """Return the first of some problems as the model gets it, shape (1, t)."""
    policy = policy_of(model, x, settings)
    prompt, solution = _pair(policy, problems_of(x)[0])
    return torch.tensor([(prompt + solution)[: policy.context]])


class Solutions(LanguageTask):
    """Cross-entropy of the solutions of problems; prompts are given."""

    higher_is_better = True

    def __init__(self, settings: TaskSection) -> None:
        self._settings, self._reward = settings, create_reward(settings)
        self.score = "reward" if is_custom(settings.reward) else "accuracy"

    def meet(self, model: nn.Module, share: Share) -> None:
        """Raise BadInput for a problem that is too long, or lacks what loss or reward need."""
        for source, imitates in ((share.train, self._settings.kind == "solutions"), (share.test, False)):
            x = source.whole().x
            policy = policy_of(model, x, self._settings)
            for problem in problems_of(x) if is_packed(x) else ():
                report_progress()
                where = f"data: the problem {problem.prompt[:40]!r}"
                if imitates and not problem.solution:
                    raise BadInput(f"{where} has no answer to learn from; give one, or use task.kind = grpo")
                prompt, solution = _pair(policy, problem)
                if (length := len(prompt) + (len(solution) if imitates else 1)) > policy.context:
                    raise BadInput(f"{where} has {length} tokens; the model takes at most {policy.context}")
                if not is_custom(self._settings.reward):
                    self._reward(problem, "")

    def prepare(self, data: Samples, generator: torch.Generator) -> Samples:
        """Return the samples, after a try of the reward; raises BadInput if they are no problems."""
        first = problems_of(data.x)[0]
        self._reward(first, first.solution)
        return data

    def loss(self, model: nn.Module, batch: Samples) -> torch.Tensor:
        """Return the mean cross-entropy [nat]."""
        policy = policy_of(model, batch.x, self._settings)
        return policy.loss([_pair(policy, problem) for problem in problems_of(batch.x)])

    def evaluate(self, model: nn.Module, data: Samples) -> Mapping[str, float]:
        """Solve all problems; return the share of right answers or an own reward, and the mean length."""
        policy, problems = policy_of(model, data.x, self._settings), problems_of(data.x)
        completions = policy.complete([policy.prompt_tokens(one.prompt) for one in problems])
        texts = list(map(policy.text, completions))
        rewards = list(map(self._reward, problems, texts))
        found = {self.score: fmean(rewards if self.score == "reward" else [one >= RIGHT for one in rewards])}
        if self._settings.reward == "sums" and all(map(is_sum, problems)):
            found["form"] = fmean(one > 0 for one in rewards)
        is_padded = isinstance(policy, LinePolicy)
        lengths = (len(bytes(one).rstrip(b"\0") if is_padded else one) for one in completions)
        return found | {f"length_{policy.unit}": fmean(lengths)}

    def sample(self, model: nn.Module, data: Samples, generator: torch.Generator) -> str:
        """Return some problems as the model solves them."""
        policy = policy_of(model, data.x, self._settings)
        problems, lines = problems_of(data.x)[:SAMPLE_PROBLEMS], []
        for problem, text in zip(problems, _solve(policy, problems), strict=True):
            if isinstance(policy, LinePolicy):
                shown = (problem.prompt + text.rstrip()).ljust(data.x.shape[1])
            else:
                shown = f"{problem.prompt} -> {text.strip()}  "
            lines.append(f"{printable(shown)}{self._verdict(self._reward(problem, text))}\n")
        return "".join(lines)

    def _verdict(self, reward: float) -> str:
        if self.score == "reward":
            return f"reward {reward:.3g}"
        return "right" if reward >= RIGHT else "wrong"


LoadTeacher: TypeAlias = Callable[[], tuple[nn.Module, TaskSection]]
"""Returns the model and the task of a teacher."""


class Distillation(Solutions):
    """Learns from the right solutions of a teacher. They pass as text, so its tokens may be other ones."""

    def __init__(self, settings: TaskSection, load_teacher: LoadTeacher | None) -> None:
        """load_teacher: called before the first round; plans and trials need none."""
        super().__init__(settings)
        self._load_teacher = load_teacher

    def prepare(self, data: Samples, generator: torch.Generator) -> Samples:
        """Return the problems that the teacher solves at temperature 1, with its solutions."""
        assert self._load_teacher is not None
        (teacher, settings), problems = self._load_teacher(), problems_of(data.x)
        settings = settings.model_copy(
            update={"max_tokens": self._settings.max_tokens or settings.max_tokens}
        )
        texts = _solve(policy_of(teacher.to(data.x.device), data.x, settings), problems, 1.0, generator)
        rewards = list(map(self._reward, problems, texts))
        right = (torch.tensor(rewards) >= RIGHT).nonzero()[:, 0].tolist()
        if not right:
            raise BadInput(
                f"task.teacher: solves none of the problems (the best reward is {max(rewards):.3g}, and a "
                "correct solution gets 1); train it longer"
            )
        solved = [problems[k]._replace(solution=texts[k]) for k in right]
        return Samples(samples_like(data.x, solved), data.y[right])


def _pair(policy: Policy, problem: Problem) -> Pair:
    return policy.prompt_tokens(problem.prompt), policy.solution_tokens(problem.solution)


def _solve(
    policy: Policy,
    problems: Sequence[Problem],
    temperature: float = 0.0,
    generator: torch.Generator | None = None,
) -> list[str]:
    prompts = [policy.prompt_tokens(problem.prompt) for problem in problems]
    return list(map(policy.text, policy.complete(prompts, temperature, generator)))
