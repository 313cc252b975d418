"""`python -P -m node --coordinator URL` runs one device; the other options prepare or inspect a run."""

import argparse
import gc
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path

from pydantic import TypeAdapter
from pydantic_core import to_json

from node.control.control import Leave
from node.lifecycle.device_options import add_device_options, check_device_options, find_key
from protocol.components.loader import explain_custom_error
from protocol.errors import (
    EXIT_ALONE,
    EXIT_BAD_INPUT,
    EXIT_CANNOT_JOIN,
    EXIT_FAILED,
    EXIT_LEFT,
    EXIT_SIGNAL,
    BadInput,
    CannotJoin,
    EndedAlone,
    HearsayError,
    RunError,
)
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load
from protocol.host.extras import explain_missing
from protocol.host.garbage import freeze_objects
from protocol.host.notes import name_program, say
from protocol.host.out_of_memory import explain_out_of_memory
from protocol.host.output import require_output, tolerate_lost_output
from protocol.host.status import keeping_status
from protocol.host.storage.user_folders import stand_in_for_account
from protocol.metrics import serving_metrics
from protocol.radio.packet_errors import PacketErrorTable
from protocol.stored.reading import stored_experiment
from protocol.stored.remembered_policy import open_site_policy
from protocol.stored.site import status_folder
from protocol.wire.node_calls import ExportRequest, GenerationRequest, PredictionRequest


def create_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(prog="python -P -m node", description="One device of a Hearsay run.")
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument(
        "--coordinator", metavar="URL", help="run one device; the coordinator sends its settings"
    )
    what.add_argument("--describe", metavar="FILE", type=Path, help="print model and data of FILE as JSON")
    what.add_argument(
        "--check",
        metavar="FILE",
        type=Path,
        help="check the custom components of FILE; print whether data are local",
    )
    what.add_argument(
        "--measure", metavar="FILE", type=Path, help="as --check, and print the sizes of model and data"
    )
    what.add_argument(
        "--measure-for-workers",
        metavar="FILE",
        type=Path,
        help="print the sizes of --measure, and any state that the devices of a worker would share",
    )
    what.add_argument(
        "--advise", metavar="FILE", type=Path, help="print which encoder suits the table of FILE"
    )
    what.add_argument(
        "--describe-present", metavar="FILE", type=Path, help="as --describe, by the sites here"
    )
    what.add_argument("--draft-dictionary", metavar="FILE", type=Path, help="print a dictionary of its table")
    what.add_argument("--fingerprints", metavar="FILE", type=Path, help="print hashes of the data of FILE")
    what.add_argument("--schema", metavar="FILE", type=Path, help="print the schema of the sites' data here")
    what.add_argument(
        "--packet-errors", metavar="FILE", type=Path, help="print packet-error tables of FILE as a JSON array"
    )
    what.add_argument(
        "--fetch", metavar="FILE", type=Path, help="download and unpack the data of FILE, if they are missing"
    )
    what.add_argument(
        "--survey",
        metavar="FILE",
        type=Path,
        help="check data, model and torch on this machine for FILE; print JSON",
    )
    what.add_argument(
        "--placement-survey",
        metavar="FILE",
        type=Path,
        help="as --survey, but open the data of only one site",
    )
    what.add_argument(
        "--try-gpu",
        metavar="N",
        type=int,
        help="compute on GPU N, and print its name and memory; the exit code is 1 if that fails",
    )
    what.add_argument(
        "--generate",
        metavar="JSON",
        type=GenerationRequest.model_validate_json,
        help="complete prompts with the language model of a finished run",
    )
    what.add_argument(
        "--predict",
        metavar="JSON",
        type=PredictionRequest.model_validate_json,
        help="predict labels for the rows of a file with the model of a finished run",
    )
    what.add_argument(
        "--export",
        metavar="JSON",
        type=ExportRequest.model_validate_json,
        help="write the model of a finished run to a folder",
    )
    add_device_options(parser)
    parser.add_argument("--metrics", default="", help=argparse.SUPPRESS)  # from `hearsay join`
    parser.add_argument(
        "--worker",
        type=int,
        metavar="N",
        help="run the devices of worker N, counted from 0 (see resources.devices_per_process); --device "
        "runs the worker of a device",
    )
    return parser


def main(arguments: list[str] | None = None) -> int:
    """Run one device, or prepare or inspect a run; return the exit code."""
    args = create_parser().parse_args(arguments)
    is_users = args.generate or args.predict or args.export or args.invitation
    return exit_code_of(
        partial(_run_site if args.invitation else _run, args), "hearsay" if is_users else "node"
    )


def _run_site(args: argparse.Namespace) -> int:
    with serving_metrics(args.metrics), keeping_status(status_folder(args.folder), Leave):
        return _run(args)


def _experiment(path: Path) -> Experiment:
    """Read a user's file, or the folder in which a coordinator has stored an accepted experiment."""
    return stored_experiment(path) if path.is_dir() else load(path)


def _run(args: argparse.Namespace) -> int:
    request = args.generate or args.predict or args.export
    if args.fetch is not None:
        return _fetch(_experiment(args.fetch))
    files = (
        args.describe,
        args.check,
        args.measure,
        args.measure_for_workers,
        args.fingerprints,
        args.schema,
        args.describe_present,
        args.draft_dictionary,
    )
    if file := next(filter(None, files), None):
        from node.commands import describe  # with torch

        questions = (
            (args.describe, describe.describe),
            (args.describe_present, describe.describe_present),
            (args.draft_dictionary, describe.draft_dictionary),
            (args.check, describe.check),
            (args.measure, describe.measure),
            (args.measure_for_workers, describe.measure_for_workers),
            (args.fingerprints, describe.fingerprints),
            (args.schema, describe.schema_of_sites),
        )
        [ask] = [function for given, function in questions if given]
        with redirect_stdout(sys.stderr):  # a user's file may print, too
            answer = ask(_experiment(file))
        return _print(to_json(answer).decode())
    if args.advise is not None:
        from node.workloads.encoders.advice import advise

        return _print(advise(_experiment(args.advise)).model_dump_json())
    if args.survey is not None:
        return _survey(_experiment(args.survey), is_for_placement=False)
    if args.placement_survey is not None:
        return _survey(_experiment(args.placement_survey), is_for_placement=True)
    if args.try_gpu is not None:
        return _try_gpu(args.try_gpu)
    if request is not None:
        return _use_model(request)
    if args.packet_errors is not None:
        from node.radio.ldpc_tables import packet_error_tables  # only needed here

        tables = TypeAdapter(tuple[PacketErrorTable, ...]).dump_json(
            packet_error_tables(_experiment(args.packet_errors))
        )
        return _print(tables.decode())
    check_device_options(args)
    if args.worker is not None and (args.worker < 0 or args.device is not None):
        raise BadInput(f"--worker {args.worker}: use a number from 0 on, and leave out --device")
    if args.site_policy and not (args.invitation or args.folder):
        raise BadInput(f"--site-policy {args.site_policy}: only a site has one; add --invitation or --folder")
    policy = open_site_policy(args.site_policy, args.folder)
    terminated = Termination()
    loads_first = args.key is not None  # torch can load while the key file does not exist yet
    key = None if loads_first else find_key(args, terminated)
    gc.disable()  # collections would take a third of the time that torch needs to load
    from node.process import serve

    freeze_objects()
    gc.enable()
    code = serve(
        args.coordinator,
        args.connect_wall_s,
        terminated,
        key=find_key(args, terminated) if loads_first else key,
        device=args.device,
        worker=args.worker,
        advertised=args.advertise,
        parts=args.parts,
        port=args.port,
        shows_progress=args.invitation is not None,
        folder=args.folder and args.folder.absolute(),
        policy=policy,
    )
    # A launcher would take the code of a signal for a failure, but a user's next command must not run.
    return code or (terminated.exit_code if args.invitation else 0)


def exit_code_of(run: Callable[[], int], program: str) -> int:
    """Call a function; turn an error that has an explanation into one line and an exit code."""
    name_program(program)
    try:
        return run()
    except CannotJoin:
        return EXIT_CANNOT_JOIN
    except HearsayError as error:
        say(explain_out_of_memory(error) or str(error))
        if isinstance(error, BadInput):
            return EXIT_BAD_INPUT
        if isinstance(error, EndedAlone):
            return EXIT_ALONE
        return EXIT_LEFT if isinstance(error, Leave) else EXIT_FAILED
    except Exception as error:  # any that has no explanation is raised again
        if not (own := explain_out_of_memory(error) or explain_missing(error) or explain_custom_error(error)):
            raise
        say(own)
        return EXIT_BAD_INPUT
    finally:
        name_program("node")


def _fetch(experiment: Experiment) -> int:
    """Download the experiment's data set and its pretrained model, if it has them."""
    from node.workloads.downloads import fetch_data
    from node.workloads.pretrained.hub import locate

    for number in _ends(signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        if network := experiment.pretrained_network:
            locate(network)
        fetch_data(experiment.data)
    except KeyboardInterrupt:
        say("interrupted; no partial file was kept")
        return EXIT_SIGNAL + signal.SIGINT
    return 0


def _use_model(request: ExportRequest | GenerationRequest | PredictionRequest) -> int:
    """Answer by a trained model; Ctrl-C, which the coordinator has blocked, ends that."""
    try:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
        from node.commands.generate import generate  # imports torch, which takes seconds
        from node.commands.predict import write_prediction
        from node.workloads.export import export_model

        if isinstance(request, GenerationRequest):
            generate(request)
        elif isinstance(request, ExportRequest):
            folder = Path(request.run_dir).resolve()
            export_model(
                stored_experiment(folder),
                folder,
                request.device,
                Path(request.out),
                request.model_format,
                personal=request.personal,
            )
            sys.stdout.write(f"{request.out}\n")
        else:
            write_prediction(request)
        require_output()
    except KeyboardInterrupt:
        sys.stdout.write("\n")
        return EXIT_SIGNAL + signal.SIGINT
    return 0


def _survey(experiment: Experiment, *, is_for_placement: bool) -> int:
    """Print the survey of this machine as JSON; raises RunError if torch cannot be loaded."""
    try:
        from node.commands.survey import survey, survey_for_placement
    except (ImportError, OSError) as error:  # OSError: a shared library of torch
        raise RunError(f"torch or one of its libraries cannot be loaded ({error})") from error
    with redirect_stdout(sys.stderr):
        found = survey_for_placement(experiment) if is_for_placement else survey(experiment)
    return _print(found.model_dump_json())


def _try_gpu(number: int) -> int:
    """Compute once on a GPU; raises RunError if that fails."""
    if number < 0:
        raise BadInput(f"--try-gpu {number}: not the number of a GPU; use 0 or more")
    from node.host.gpu_trial import try_gpu

    return _print(try_gpu(number).model_dump_json())


def _print(answer: str) -> int:
    """Print the result; raises RunError if it cannot be written."""
    sys.stdout.write(answer + "\n")
    require_output()
    return 0


class Termination(threading.Event):
    """An event set by SIGTERM, SIGINT and SIGHUP; the device then writes its parameters and leaves."""

    def __init__(self) -> None:
        super().__init__()
        self.exit_code = 0
        """The code by which a shell recognises the signal; 0 without one."""
        for number in _ends(signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._receive)

    def _receive(self, number: int, _: object) -> None:
        self.exit_code = EXIT_SIGNAL + number
        self.set()


def _ends(*numbers: signal.Signals) -> list[signal.Signals]:
    """Return the signals that are not ignored; `nohup` or the device's launcher may ignore some."""
    return [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]


if __name__ == "__main__":
    tolerate_lost_output()
    stand_in_for_account()
    code = main()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)  # Python would unload torch first, which takes a second of processor time
