"""The experiment that a command is to run. Loading it imports little, so the fork server can start early."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import load, load_stages
from protocol.experiment.files.toml_text import TomlSource
from protocol.stored.begun import as_begun


@dataclass(frozen=True)
class RunRequest:
    """An experiment file with the options that `hearsay run` and `hearsay launch` share."""

    file: Path
    overrides: Sequence[str]
    out: Path | None
    compare: str
    resumes: bool
    toml: TomlSource
    """The file, with the defaults of the release that began the run."""
    stages: dict[str, Experiment]
    experiment: Experiment
    """The only experiment of the file, or that of its first stage."""

    @classmethod
    def read(
        cls,
        file: Path,
        overrides: Sequence[str],
        out: Path | None,
        compare: str,
        *,
        resumes: bool,
        for_script: bool = False,
    ) -> "RunRequest":
        """Read the file; raises BadInput."""
        if resumes and out is None:
            raise BadInput("--resume: needs --out DIR, the folder of the run")
        toml = as_begun(file, out if resumes else None)
        stages = {} if for_script else load_stages(toml, overrides)
        if "isolated" in compare and any(one.aggregation.kind == "none" for one in list(stages.values())[1:]):
            raise BadInput(
                "--compare isolated: in the stage of local fine-tuning, it would repeat the run itself; "
                "compare whole runs, as in hearsay sweep FILE method=local,fedavg_ft"
            )
        experiment = next(iter(stages.values())) if stages else load(toml, overrides, for_script=for_script)
        return cls(file, overrides, out, compare, resumes, toml, stages, experiment)
