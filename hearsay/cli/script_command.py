"""Commands that take the command of a user's script after `--`."""

import os
import shlex
from itertools import takewhile
from pathlib import Path
from typing import Any

import typer
from typer.core import TyperOption

from hearsay.cli.usage import WithRemedies, script_command

_KEY = "hearsay.command"
NEEDS_DASHES = "the script's command must follow two dashes"


class WithScript(WithRemedies):
    """A command that does not parse the words after `--`: they may look like its own arguments."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # typer hides the type
        """Set the words after the first `--` aside, and parse the others."""
        place = args.index("--") if "--" in args else None
        if place is not None and (self.name == "launch" or not _are_arguments(args[place + 1 :])):
            args, ctx.meta[_KEY] = args[:place], args[place + 1 :]
        return super().parse_args(ctx, args)

    def _explain(self, ctx: Any, args: list[str], error: Exception) -> str:  # noqa: ANN401
        """Blame the missing dashes if a script comes before the unknown option or the surplus words."""
        option = getattr(error, "option_name", "")
        before = list(takewhile(lambda word: word.partition("=")[0] != option, args))
        start = self._start_of_script(before)
        if start is not None and _KEY not in ctx.meta and not isinstance(error, typer.BadParameter):
            name = ctx.command_path.removeprefix(ctx.find_root().command_path).strip()
            own = shlex.join(args[:start]) or "experiment.toml"
            return f"{NEEDS_DASHES}: hearsay {name} {own} -- {script_command(args[start:])}"
        return super()._explain(ctx, args, error)

    def _start_of_script(self, words: list[str]) -> int | None:
        """Return the place of the first word that is no option, value, experiment or axis of a sweep."""
        options = [one for one in self.params if isinstance(one, TyperOption) and not one.is_flag]
        with_value = {name for one in options for name in one.opts}
        for place, word in enumerate(words):
            is_value = place > 0 and words[place - 1] in with_value
            if (
                is_value
                or word.startswith("-")
                or word.endswith(".toml")
                or "=" in word
                or Path(word).is_dir()
            ):
                continue
            is_script = word.startswith("python") or any(one.endswith(".py") for one in words[place:])
            return place if is_script else None
        return None

    def collect_usage_pieces(self, ctx: Any) -> list[str]:  # noqa: ANN401
        """Add the script's command to the usage line."""
        return [*super().collect_usage_pieces(ctx), "-- COMMAND" if self.name == "launch" else "[-- COMMAND]"]


def _are_arguments(words: list[str]) -> bool:
    """Say whether `--` only ends the options: an experiment, a run folder or a sweep's axes follow."""
    if not words:
        return False
    is_folder = len(words) == 1 and os.path.isdir(words[0])  # noqa: PTH112  # Path raises for long names
    return is_folder or words[0].endswith(".toml") or all("=" in word for word in words)


def command_after_dashes(context: typer.Context) -> list[str] | None:
    """Return the words after `--`; None without it."""
    words: list[str] | None = context.meta.get(_KEY)
    return words
