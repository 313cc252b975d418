"""Prints how many commands of the README and the guides are run, only parsed, and left out."""

import re
import sys
from collections import Counter

from tests.support.manual.not_run import NOT_RUN
from tests.support.manual.pages import GUIDES, commands_of
from tests.support.manual.shortening import ONLY_RELEASE

KINDS = ("run in CI", "run by make test-release", "only parsed", "left out")


def kind_of(page, command):
    """Return one of KINDS. test_docs.py parses the options of every `hearsay` command."""
    if command.is_in(NOT_RUN, page):
        return "only parsed" if re.match(r"(\w+=\S+ )*hearsay ", command.line) else "left out"
    return "run by make test-release" if command.is_in(ONLY_RELEASE, page) else "run in CI"


def main():
    counts = Counter()
    for page in GUIDES:
        for command in commands_of(page):
            kind = kind_of(page, command)
            is_covered = any(tests for _, *tests in command.entries(NOT_RUN, page))
            counts.update([(kind, command.language), (kind, is_covered)])
    sys.stdout.write(f"{'':24}  console   sh  covered by a named test\n")
    for kind in KINDS:
        sys.stdout.write(
            f"{kind:24} {counts[kind, 'console']:8} {counts[kind, 'sh']:4} {counts[kind, True]:24}\n"
        )


if __name__ == "__main__":
    main()
