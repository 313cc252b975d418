"""The command that continues an interrupted run, which depends on who starts its devices."""

import shlex
from pathlib import Path

from coordinator.launch.containers import ContainerDevices
from coordinator.launch.invited import InvitedLauncher
from coordinator.launch.launcher import Launcher, LocalLauncher
from coordinator.launch.scripts.launcher import ScriptLauncher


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


def resume_in_containers(folder: Path) -> str:
    """Return the advice with a relative path, which is the container's and is not translated for the host."""
    return f'to resume in containers, add "--resume --out {folder.relative_to("/")}" to HEARSAY_ARGS'
