"""The group of all commands, which corrects how typer shows their options and their errors."""

from typing import Any

from typer.core import TyperGroup

from hearsay.cli.usage import UsageError, refuse, remedy_for_command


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
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        """Find the command; end with one line if it is that of another tool, or a file."""
        if args[0] not in self.commands and (remedy := remedy_for_command(args[0])):
            refuse(f"{args[0]}: no such command; {remedy}")
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: Any) -> Any:  # noqa: ANN401
        """Run the command, and show its example if an argument or a required option is missing."""
        try:
            return super().invoke(ctx)
        except UsageError as error:
            if getattr(error, "param", None) and error.ctx and not error.message:
                example = (error.ctx.command.help or "").partition("\n\nExample: ")[2]
                error.message = example and f"Example: {' '.join(example.split())}"
            raise
