"""`hearsay` commands in the process of the test."""

from functools import cache
from unittest.mock import patch

from typer.main import get_command
from typer.testing import CliRunner

from hearsay.cli.app import app

_get_command = cache(get_command)


def invoke(*arguments):
    """Run a command with Typer's runner, which would otherwise build all commands for each call."""
    with patch("typer.testing._get_command", _get_command):
        return CliRunner().invoke(app, [str(argument) for argument in arguments])
