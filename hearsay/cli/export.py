"""`hearsay export`: writes the results of runs and sweeps as tables, or the model of a run."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import hand_to_node, report_errors
from protocol.errors import BadInput


def export(
    folders: Annotated[list[Path], typer.Argument(metavar="DIR...", help="Folders of runs and sweeps.")],
    form: Annotated[
        str,
        typer.Option(
            "--format",
            metavar="csv|parquet",
            help="Format of the tables. Parquet needs the extra `node` or `parquet`.",
        ),
    ] = "csv",
    out: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Folder for the tables. Required with several input folders (default: the input folder).",
        ),
    ] = None,
    model: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Instead write one run's trained model to this new folder. This runs the custom code in the "
            "run folder, so use it only on folders that you trust.",
        ),
    ] = None,
    device: Annotated[
        str,
        typer.Option(
            metavar="N|mean",
            help="With --model: the device whose model is written, or the mean over devices.",
        ),
    ] = "mean",
    model_format: Annotated[
        str,
        typer.Option(
            metavar="auto|transformers|onnx",
            help="With --model: auto writes a model of transformers or PEFT for from_pretrained, and any "
            "other as a state dict, if possible with a torch.export program. onnx adds a graph for ONNX "
            "Runtime. transformers also converts the built-in language model, and takes such a model out of "
            "a script's own module.",
        ),
    ] = "auto",
    personal: Annotated[
        bool,
        typer.Option(
            "--personal",
            help="With --model: write the model that predict uses at a device, which may be a personal one.",
        ),
    ] = False,
) -> None:
    """Export results as CSV or Parquet tables, or export a trained model.

    Writes the tables `rounds` (one row per device and round), `devices` (one row per device), `links` (one
    row per direction of a link) and, if test rows belong to clients, `clients` (one row per client). Each
    begins with the run ID, the swept settings, and other settings that differ between the runs. An
    existing file with other contents moves to `.replaced/`.

    Example: hearsay export runs/power --format parquet
    """
    with report_errors():
        if model:
            if len(folders) > 1 or out or form != "csv":
                raise BadInput("--model: writes the model of one run; name one, without --out and --format")
            _export_model(folders[0], device, model, model_format, personal=personal)
        if model_format != "auto":
            raise BadInput(f"--model-format {model_format}: is the format of a model; add --model DIR")
        if personal:
            raise BadInput("--personal: chooses a model; add --model DIR")
        if device != "mean":
            raise BadInput(f"--device {device}: chooses a model; add --model DIR")
        from hearsay.sweeps.analysis.export import write_tables

        for file in write_tables(folders, form, out):
            typer.echo(file)


def _export_model(run_dir: Path, device: str, out: Path, model_format: str, *, personal: bool) -> None:
    from coordinator.results.history.chosen_model import choose_devices
    from coordinator.results.history.chosen_run import choose_model
    from protocol.wire.node_calls import ExportRequest

    run_dir = choose_model(run_dir, "")
    request = ExportRequest(
        run_dir=str(run_dir),
        device=choose_devices(run_dir, device),
        out=str(out),
        model_format=model_format,
        personal=personal,
    )
    hand_to_node("--export", request.model_dump_json())
