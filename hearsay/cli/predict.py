"""`hearsay predict`: labels the rows of a file by a trained model."""

from pathlib import Path
from typing import Annotated

import typer

from hearsay.cli.exits import hand_to_node, report_errors
from hearsay.cli.options import ModelDevice, SiteRun
from protocol.errors import BadInput


def predict(
    run_dir: Annotated[
        Path,
        typer.Argument(
            metavar="RUN", help="Run folder or site folder. With several stages, the last is used."
        ),
    ],
    file: Annotated[
        Path,
        typer.Argument(
            metavar="FILE",
            help="Input like the training data: a table with the same features in any order (other columns "
            "are ignored), an image or a folder of images, LEAF JSON, an npy file, or an npz file with "
            "`x`.",
        ),
    ],
    out: Annotated[Path | None, typer.Option(metavar="FILE", help="New CSV file (default: stdout).")] = None,
    device: ModelDevice = None,
    probabilities: Annotated[
        bool, typer.Option("--probabilities", help="Add the probability of each class.")
    ] = False,
    separator: Annotated[
        str, typer.Option(metavar="CHARACTER", help="Separator of cells (default: the run's data.separator).")
    ] = "",
    run_id: SiteRun = "",
    common: Annotated[
        bool, typer.Option("--common", help="Use the common model even if validation prefers a personal one.")
    ] = False,
) -> None:
    """Predict labels for new data with a trained model.

    Writes one CSV line per input row, in the same order. The training data are not needed, except that a data
    function is called again for its `collate` function, or for the `transform` that images pass. A label that
    begins like a formula gets a leading apostrophe, for spreadsheets.

    This command runs the custom code in the run folder, so use it only on folders that you trust.

    Example: hearsay predict runs/iris iris.csv --probabilities --out labels.csv
    """
    with report_errors():
        from coordinator.results.history.chosen_model import choose_devices
        from coordinator.results.history.chosen_run import find_run
        from protocol.wire.node_calls import PredictionRequest

        run_dir, _ = find_run(run_dir, run_id)
        chosen = choose_devices(run_dir, device, common=common)
        if not file.exists():
            raise BadInput(f"{file}: there is no such file or folder")
        if out and out.exists():
            raise BadInput(f"--out {out}: exists; name a new file")
        request = PredictionRequest(
            run_dir=str(run_dir),
            file=str(file),
            out=str(out or ""),
            device=chosen,
            probabilities=probabilities,
            separator=separator,
            common=common,
        )
    hand_to_node("--predict", request.model_dump_json())
