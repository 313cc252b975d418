"""The group of all commands, which corrects how typer shows their options and their errors."""

from typing import Any

from typer.core import TyperGroup

from hearsay.cli.unknown_commands import explain_command
from hearsay.cli.usage import UsageError, refuse


class RootGroup(TyperGroup):
    """A group in whose help texts flags have no value, and whose errors have a remedy or an example."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # typer hides the type
        """Clear the placeholders of all flags, since typer would show `--help <bool>`; then parse."""
        commands: list[Any] = [self]
        for command in commands:
            commands += getattr(command, "commands", {}).values()
            for parameter in command.get_params(ctx):
                if getattr(parameter, "is_flag", False):
                    parameter.metavar = ""
        if line := explain_command(self.commands, args):
            refuse(line)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:  # noqa: ANN401
        """Run the command, and show its example if an argument or a required option is missing."""
        try:
            return super().invoke(ctx)
        except UsageError as error:
            if getattr(error, "param", None) and error.ctx and not error.message:
                example = (error.ctx.command.help or "").partition("\n\nExample: ")[2]
                error.message = example and f"Example: {' '.join(example.split())}"
            raise
