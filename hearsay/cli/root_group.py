"""The group of all commands, which corrects how typer shows their options."""

from typing import Any

from typer.core import TyperGroup


class RootGroup(TyperGroup):
    """A group in whose help texts flags have no value; typer would show `--help <bool>`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # typer hides the type
        """Clear the placeholders of all flags, and parse the arguments."""
        commands: list[Any] = [self]
        for command in commands:
            commands += getattr(command, "commands", {}).values()
            for parameter in command.get_params(ctx):
                if getattr(parameter, "is_flag", False):
                    parameter.metavar = ""
        return super().parse_args(ctx, args)
