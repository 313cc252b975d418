"""`node --generate`: completes prompts by the language model of a finished run."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

import torch

from node.workloads.language.decoding import END, as_text, decode, printable
from node.workloads.language.deepseek import UNLIMITED
from node.workloads.language.problems import MARK
from node.workloads.language.tasks import TEXT_TEMPERATURE
from node.workloads.language.token_policy import TokenPolicy, has_tokenizer
from node.workloads.trained import load_of_run, schema_of_run
from protocol.errors import BadInput
from protocol.stored.reading import stored_experiment
from protocol.wire.node_calls import GenerationRequest


def generate(request: GenerationRequest) -> None:
    """Write the completion of a prompt, or of each line of stdin, to stdout; raises BadInput."""
    folder = Path(request.run_dir)
    experiment = stored_experiment(folder)
    torch.set_num_threads(experiment.runtime.torch_threads)  # for single bytes, more threads are far slower
    model = load_of_run(experiment, folder, request.device)
    if not all(p.isfinite().all() for p in model.parameters()):
        raise BadInput(f"{folder}: parameters of the model are not finite; its training diverged")
    form, task, temperature = schema_of_run(experiment, folder).form, experiment.task, request.temperature
    solves = task.has_problems
    if temperature is None:
        temperature = 0.0 if solves else TEXT_TEMPERATURE
    generator = torch.Generator().manual_seed(request.seed)

    def of_tokens(prompt: str) -> Iterator[str]:
        longest = task.max_tokens or request.max_bytes
        policy = TokenPolicy(model, longest, chat_template=solves and task.chat_template)
        tokens = policy.prompt_tokens(prompt.encode(errors="replace").decode())
        if len(tokens) >= policy.context:
            raise BadInput(
                f"the prompt has {len(tokens)} tokens; the model takes at most {policy.context - 1}"
            )
        texts = (policy.text(so_far) for [so_far] in policy.grow([tokens], temperature, generator))
        return _additions(texts, request.max_bytes)

    def of_bytes(prompt: str) -> Iterator[str]:
        start, context, end = prompt.encode(errors="surrogateescape"), form.shape[0] - 1, END
        if form.is_problem:
            start, context, end = start + MARK, UNLIMITED, ord(MARK)
        if len(start) > context:
            raise BadInput(
                f"the prompt has {len(start)} bytes, more than the {context} of a training sample; shorten it"
            )
        tokens = torch.tensor([list(start)])
        following = decode(
            model, tokens, request.max_bytes, context=context, temperature=temperature, generator=generator
        )
        return as_text(takewhile(lambda byte: int(byte) != end, following) if solves else following)

    def complete(prompt: str) -> None:
        for text in of_tokens(prompt) if has_tokenizer(model) else of_bytes(prompt):
            sys.stdout.write(text)
            sys.stdout.flush()
        sys.stdout.write("\n")

    if request.prompt:
        complete(request.prompt)
        return
    for line in _lines():
        try:
            complete(line)
        except BadInput as error:
            sys.stderr.write(f"hearsay: {error}\n")


def _additions(texts: Iterator[str], max_bytes: int) -> Iterator[str]:
    """Yield what is new in each state of a growing text; a character may take several tokens."""
    num_shown = 0
    for text in texts:
        whole = text.rstrip("\N{REPLACEMENT CHARACTER}").encode()
        new = whole[:max_bytes].decode(errors="ignore")[num_shown:]
        num_shown += len(new)
        yield printable(new)
        if len(whole) >= max_bytes:
            return


def _lines() -> Iterator[str]:
    """Yield the lines of stdin that are not empty; on a terminal they can be edited and repeated."""
    with suppress(ImportError):
        import readline  # noqa: F401  # used by `input`
    mark = "> " if sys.stdin.isatty() else ""
    with suppress(EOFError):
        while True:
            if line := input(mark):
                yield line
