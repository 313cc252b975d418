"""Commands that take the command of a user's script after `--`."""

import shlex
from itertools import takewhile
from typing import Any

import typer

from hearsay.cli.usage import WithSettings, script_command

_KEY = "hearsay.command"
NEEDS_DASHES = "the script's command must follow two dashes"


class WithScript(WithSettings):
    """A command that does not parse the words after `--`: they may look like its own arguments."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # typer hides the type
        """Set the words after the first `--` aside, and parse the others."""
        place = args.index("--") if "--" in args else None
        if place is not None and (self.name == "launch" or not _are_arguments(args[place + 1 :])):
            args, ctx.meta[_KEY] = args[:place], args[place + 1 :]
        return super().parse_args(ctx, args)

    def _explain(self, ctx: Any, args: list[str], error: Exception) -> str:  # noqa: ANN401
        """Blame the missing dashes if the unknown option follows a script, whose option it then is."""
        option = getattr(error, "option_name", "")
        before = list(takewhile(lambda word: word.partition("=")[0] != option, args))
        scripts = [place for place, word in enumerate(before) if word.endswith(".py")]
        if option and scripts and _KEY not in ctx.meta:
            start = scripts[0]
            if start and args[start - 1].startswith("python"):
                start -= 1
            own = shlex.join(args[:start]) or "experiment.toml"
            name = ctx.command_path.removeprefix(ctx.find_root().command_path).strip()
            return f"{NEEDS_DASHES}: hearsay {name} {own} -- {script_command(args[start:])}"
        return super()._explain(ctx, args, error)

    def collect_usage_pieces(self, ctx: Any) -> list[str]:  # noqa: ANN401
        """Add the script's command to the usage line."""
        return [*super().collect_usage_pieces(ctx), "-- COMMAND" if self.name == "launch" else "[-- COMMAND]"]


def _are_arguments(words: list[str]) -> bool:
    """Say whether `--` only ends the options: an experiment file or the axes of a sweep follow."""
    return bool(words) and (words[0].endswith(".toml") or all("=" in word for word in words))


def command_after_dashes(context: typer.Context) -> list[str] | None:
    """Return the words after `--`; None without it."""
    words: list[str] | None = context.meta.get(_KEY)
    return words
