"""The command that continues an interrupted run, which depends on who starts its devices."""

import shlex
from pathlib import Path

from coordinator.launch.containers import ContainerDevices
from coordinator.launch.invited import InvitedLauncher, launcher_to_resume
from coordinator.launch.launcher import Launcher, LocalLauncher
from coordinator.launch.scripts.launcher import ScriptLauncher
from coordinator.launch.scripts.user_script import read_record
from coordinator.results.folder.run_folder import has_work_left
from protocol.experiment.files.stages import last_stage, stage_folders
from protocol.host.storage.run_files import PARTIAL
from protocol.stored.reading import stored_experiment


def how_to_resume(folder: Path, launcher: Launcher) -> str:
    """Return the advice for a run that a launcher has served."""
    resume = f"hearsay resume {shlex.quote(str(folder))}"
    if isinstance(launcher, ScriptLauncher):
        return f"{resume} -- {shlex.join(launcher.script.words)} continues the run"
    if isinstance(launcher, InvitedLauncher):
        return f"{resume} continues the run, once the sites have started again"
    if isinstance(launcher, LocalLauncher):
        return f"{resume} continues the run"
    if isinstance(launcher, ContainerDevices):
        return resume_in_containers(folder)
    return f"to continue the run, repeat the command with --resume --out {shlex.quote(str(folder))}"


def resume_command(folder: Path) -> str | None:
    """Return the command for a run of which only the folder is known, if it needs one; raises BadInput."""
    stages = stage_folders(folder)
    if not has_work_left(last_stage(folder)):
        return None
    if folder.suffix == f".{PARTIAL}":
        return "repeat the command of its sweep"
    name = shlex.quote(str(folder))
    if not stages and (record := read_record(folder)):
        return f"hearsay resume {name} -- {shlex.join(record.command)}"
    is_invited = isinstance(launcher_to_resume(folder, LocalLauncher()), InvitedLauncher)
    if stages or (stored_experiment(folder).has_script and not is_invited):
        return (
            f"repeat the command that started it, with --resume --out {name} (under Compose, in HEARSAY_ARGS)"
        )
    return f"hearsay resume {name}"


def resume_in_containers(folder: Path) -> str:
    """Return the advice with a relative path, which is the container's and is not translated for the host."""
    return f'to resume in containers, add "--resume --out {folder.relative_to("/")}" to HEARSAY_ARGS'
