"""Commands that take the command of a user's script after `--`."""

from typing import Any

import typer
from typer.core import TyperCommand

_KEY = "hearsay.command"


class WithScript(TyperCommand):
    """A command that does not parse the words after `--`: they may look like its own arguments."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # typer hides the type
        """Set the words after the first `--` aside, and parse the others."""
        place = args.index("--") if "--" in args else None
        if place is not None and (self.name == "launch" or not _are_arguments(args[place + 1 :])):
            args, ctx.meta[_KEY] = args[:place], args[place + 1 :]
        return super().parse_args(ctx, args)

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
