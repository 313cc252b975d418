"""Runs the stages of an experiment file in turn; each starts from the parameters of the one before."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from coordinator.results.folder.run_folder import refuse_full
from coordinator.results.history.history import history
from coordinator.results.log.event_log import read_events
from coordinator.results.summary.summary import Summary
from protocol.errors import BadInput, nearest
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.stages import record_earlier_stages
from protocol.experiment.files.toml_file import with_values


def run_stages(
    stages: Mapping[str, Experiment],
    out: Path | None,
    run: Callable[[Experiment, Path], Summary | None],
    *,
    resumes: bool = False,
    draws: bool,
) -> dict[str, Summary]:
    """Run all stages in subfolders of out; return the summaries of those that were finished.

    run: runs an experiment in a folder; returns None if it was interrupted before its first round. resumes:
    whether out may have stages already, which run continues. draws: whether to draw `stages.png`. Raises
    BadInput before the first stage if one names no run to start from.
    """
    for number, (name, experiment) in enumerate(stages.items()):
        check_earlier(name, experiment, list(stages)[:number])
    first = next(iter(stages.values()))
    folder = out or Path("runs") / f"{first.name}-{datetime.now():%Y%m%d-%H%M%S}"
    if not resumes:
        refuse_full(folder)
    summaries: dict[str, Summary] = {}
    folders: dict[str, Path] = {}
    try:
        for number, (name, experiment) in enumerate(stages.items(), start=1):
            place = (folder / f"{number}-{name}").resolve()
            summary = run(continued(experiment, folders), place)
            if summary is None:
                break
            with suppress(OSError):  # a finished stage may be read-only
                record_earlier_stages(place, folders)
            summaries[name], folders[name] = summary, place
            if not summary.valid or summary.how != "finished":
                break
    finally:
        with suppress(OSError):
            folder.rmdir()  # if it is empty
    if draws and folders:
        from coordinator.results.figures.stages import draw_stages  # matplotlib takes 0.3 s: after the runs

        draw_stages(
            {name: history(read_events(place)) for name, place in folders.items()}, folder / "stages.png"
        )
    return summaries


def _earlier(experiment: Experiment) -> dict[str, Path]:
    """Return the runs whose parameters the experiment needs, by key; a stage can be named like a folder."""
    named = {"model.start_from": experiment.model.start_from, "task.teacher": experiment.task.teacher}
    return {key: Path(name) for key, name in named.items() if name}


def check_earlier(stage: str, experiment: Experiment, before: list[str]) -> None:
    """Raise BadInput if a stage needs the parameters of neither a stage before it nor an existing run."""
    for key, place in _earlier(experiment).items():
        if not place.exists() and place.name not in before:
            known = f"; {nearest(place.name, before)}" if before else ""
            raise BadInput(f"stage {stage}: {key}: neither an earlier stage nor a folder: {place}{known}")


def continued(experiment: Experiment, folders: Mapping[str, Path]) -> Experiment:
    """Return the experiment with the folders of stages that it names; else it starts from the last one."""
    earlier = _earlier(experiment)
    places = {key: place if place.exists() else folders[place.name] for key, place in earlier.items()}
    if not places and folders:
        places = {"model.start_from": list(folders.values())[-1]}
    return with_values(experiment, {key: str(place) for key, place in places.items()})
