"""`hearsay generate`: completes prompts by a trained language model."""

import os
from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import hand_to_node, report_errors
from hearsay.cli.options import ModelDevice, SiteRun
from protocol.errors import BadInput


def generate(
    run_dir: Annotated[
        Path,
        typer.Argument(
            metavar="RUN", help="Run folder of a language model. With several stages, the last is used."
        ),
    ],
    prompt: Annotated[str, typer.Argument(metavar="PROMPT", help="Text that the model continues.")] = "",
    device: ModelDevice = None,
    temperature: Annotated[
        float | None,
        typer.Option(
            help="Sampling temperature; 0 always takes the most likely token (default: 0 for problems, 0.8 "
            "for text)."
        ),
    ] = None,
    max_bytes: Annotated[
        int,
        typer.Option(
            "--bytes",
            min=1,
            help="Maximum length of the completion. The solution of a problem may end earlier.",
        ),
    ] = 200,
    seed: Annotated[
        int,
        typer.Option(min=0, max=2**63 - 1, help="Seed for sampling, unused at temperature 0."),
    ] = 1,
    interactive: Annotated[
        bool,
        typer.Option("--interactive", help="Read one prompt per line from stdin, until Ctrl-D."),
    ] = False,
    run_id: SiteRun = "",
) -> None:
    """Complete a prompt with a trained language model.

    A prompt can be as long as a training sample (`data.context` bytes of text). A pretrained model takes as
    many tokens as its context holds.

    This command runs the custom code in the run folder, so use it only on folders that you trust.

    Example: hearsay generate runs/sums "4+1+4-9+5=" --temperature 0
    """
    with report_errors():
        from coordinator.results.history.chosen_model import choose_devices
        from coordinator.results.history.chosen_run import find_run
        from protocol.wire.node_calls import GenerationRequest

        run_dir, experiment = find_run(run_dir, run_id)
        if not experiment.has_language_model:
            raise BadInput(f"{run_dir}: its model is {experiment.model.kind}; name a run of a language model")
        if bool(prompt) == interactive:
            raise BadInput("PROMPT: expected some text, or --interactive")
        if temperature and not 0.01 <= temperature <= 100:
            raise BadInput(f"--temperature {temperature:g}: expected 0, or 0.01 to 100")
        request = GenerationRequest(
            run_dir=str(run_dir),
            device=choose_devices(run_dir, device),
            prompt=os.fsencode(prompt).decode(errors="replace"),
            temperature=temperature,
            max_bytes=max_bytes,
            seed=seed,
        )
    hand_to_node("--generate", request.model_dump_json())
