"""`hearsay stop`: stops the devices of a run whose coordinator has died."""

from hearsay.cli.exits import report_errors
from hearsay.cli.options import AsJson, Figure, RunFolder


def stop(folder: RunFolder, figure: Figure = True, as_json: AsJson = False) -> None:
    """Stop the devices of a run whose coordinator has died.

    The devices save their parameters, and the summary and the figure are written, as after Ctrl-C. `hearsay
    resume` can continue the run later.

    Example: hearsay stop runs/first
    """
    from coordinator.control.interrupt import Interrupt
    from hearsay.running.foreground import Foreground
    from hearsay.running.resuming import stop_run

    with report_errors(result_on_stdout=as_json), Interrupt.caught() as interrupt:
        stop_run(Foreground(interrupt, as_json, figure), folder)
