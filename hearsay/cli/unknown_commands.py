"""Remedies for a command that is unknown or missing, such as those of Docker and Flower."""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from hearsay.cli.usage import LOGS, WithRemedies, value_of

_COMPOSE = "hearsay render compose experiment.toml --out compose.yaml, then docker compose up"
COMMANDS = {
    "train simulate simulation start fit": "use hearsay run experiment.toml",
    "new create": "use hearsay init",
    "help": "use hearsay --help, or hearsay docs",
    "version -v -V": "use hearsay --version",
    "dashboard ui ls list ps watch monitor tensorboard": "use hearsay serve runs",
    "benchmark latency profile": "use hearsay bench latency --quick",
    "eval evaluate test": "use hearsay report DIR, or hearsay predict RUN FILE",
    "infer inference": "use hearsay predict RUN FILE",
    "show results summary inspect": "use hearsay report DIR",
    "validate check estimate": "use hearsay plan experiment.toml",
    "config settings": "use hearsay docs settings",
    "compare diff": "for finished runs, use hearsay serve runs; for methods, hearsay sweep experiment.toml "
    "method=dpsgd,fedavg; for benchmarks, hearsay bench compare A.json B.json",
    "tune grid": "use hearsay sweep experiment.toml training.learning_rate=0.01,0.1",
    "up": f"use hearsay run experiment.toml; for containers, {_COMPOSE}",
    "build compose docker docker-compose": f"use {_COMPOSE}",
    "deploy": "use hearsay render --help, or hearsay docs fleet",
    "slurm sbatch": "use hearsay render slurm experiment.toml",
    "kubernetes k8s helm": "use hearsay render kubernetes experiment.toml",
    "down kill cancel": "Ctrl-C or docker compose down stops a run; if its coordinator has died, use hearsay "
    "stop DIR",
    "restart continue": "use hearsay resume DIR",
    "log logs": f"{LOGS}; for its progress, use hearsay serve runs",
    "server superlink coordinator": "for the dashboard, use hearsay serve runs; to coordinate real sites, "
    "see hearsay docs fleet",
    "client supernode node worker": "use hearsay join INVITATION; see hearsay docs fleet",
    "torchrun": "use hearsay launch experiment.toml -- python train.py",
    "ber channel awgn": "use hearsay link",
}
"""Commands of other tools -> remedy."""


def explain_command(commands: Mapping[str, Any], args: Sequence[str]) -> str:
    """Return a line with a remedy if the arguments name no command; empty if they do, or none is known."""
    if not args or args[0] in ("-h", "--help", "--version", "--"):
        return ""
    first, *rest = args
    if first in commands:
        inner = getattr(commands[first], "commands", {})
        if not inner or not rest or rest[0] in (*inner, "-h", "--help", "--"):
            return ""
        remedy = _remedy_in_group(first, inner, rest)
        return remedy and f"{first}: needs one of the commands {', '.join(inner)}; {remedy}"
    if not first.startswith("-"):
        remedy = _remedy_for_command(first)
        return remedy and f"{first}: no such command; {remedy}"
    if name := next((word for word in rest if word in commands), ""):
        return f"{first}: options must follow the command; see hearsay {name} --help"
    remedy = _remedy_for_command(first.partition("=")[0])
    return remedy and f"{first}: no such option; {remedy}"


def _remedy_for_command(word: str) -> str:
    from protocol.experiment.files.finding import script_in_place_of_experiment

    if word.endswith(".py"):
        return script_in_place_of_experiment(word)
    if word.endswith(".toml"):
        return f"use hearsay run {shlex.quote(word)}"
    return next((remedy for words, remedy in COMMANDS.items() if word in words.split()), "")


def _remedy_in_group(group: str, commands: Mapping[str, Any], args: Sequence[str]) -> str:
    """Return the command line with the command that is named, else one that fits, else the group's first."""
    if not (args[0].startswith("-") or Path(args[0]).suffix in (".toml", ".json") or "/" in args[0]):
        remedy = _remedy_for_command(args[0])
        return remedy if f"hearsay {group} " in remedy else ""
    named = [word for word in args if word in commands]
    fitting = [name for name, command in commands.items() if _fits(command, args)]
    name = (named or fitting or list(commands))[0]
    words = _with_own_options(commands[name], [word for word in args if word != name])
    return f"use hearsay {group} {name} {shlex.join(words)}"


def _fits(command: WithRemedies, args: Sequence[str]) -> bool:
    """Say whether the words are a command's required arguments, with nothing else but its flags."""
    flags = {option for one in command.params if getattr(one, "is_flag", False) for option in one.opts}
    others = [word for word in args if word not in flags]
    num_required = sum(one.required for one in command.params)
    return len(others) == num_required and not any(word.startswith("-") for word in others)


def _with_own_options(command: WithRemedies, args: list[str]) -> list[str]:
    """Return the arguments, with the command's own options in place of those of other tools."""
    known = {option for one in command.params for option in one.opts}
    words: list[str] = []
    while args and args[0] != "--":
        option = args[0].partition("=")[0]
        value = value_of(option, args[:2])
        is_unknown = option.startswith("-") and option not in known
        own = command.own_option(option, value) if is_unknown else []
        words += own or args[:1]
        takes_next = len(own) > 1 and value is not None and option == args[0] and not value.endswith(".toml")
        args = args[2:] if takes_next else args[1:]
    return [*words, *args]
