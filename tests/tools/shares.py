"""The shares of the costly tests, which take turns in CI; `make next-share` advances them.

.ci/share has the share that is due, and the last commit that has landed.
"""

import argparse
import subprocess
from pathlib import Path
from zlib import crc32

TURN = ".ci/share"
SHARES_OF_FILES = tuple(str(number + 1) for number in range(15))
SHARES_OF_CONTAINERS = tuple(f"containers-{number + 1}" for number in range(3))
SHARES = (*SHARES_OF_FILES, *SHARES_OF_CONTAINERS, "host-cuda")


def share_of(file: str) -> str:
    """Return the share of a test file. It follows from the path alone, so no file can miss its turn."""
    return _drawn(file, SHARES_OF_FILES)


def container_share_of(test: str) -> str:
    """Return the share of a test that needs Docker. Its name decides, since a few files have them all."""
    return _drawn(test, SHARES_OF_CONTAINERS)


def _drawn(name: str, shares: tuple[str, ...]) -> str:
    return shares[crc32(name.encode()) % len(shares)]


def main() -> None:
    parser = argparse.ArgumentParser(description=f"Write the share that is due after a landing to {TURN}.")
    parser.add_argument("landed", help="the last commit that has passed CI")
    landed = parser.parse_args().landed
    try:
        commit = git("rev-parse", "--verify", f"{landed}^{{commit}}")
        # The landed file, not the present one, so that a repeated call skips no share.
        passed = git("show", f"{commit}:{TURN}").split()[0]
    except subprocess.CalledProcessError:
        parser.exit(2, f"LANDED={landed}: is no commit with {TURN}; name the last one that has passed CI\n")
    due = SHARES[(SHARES.index(passed) + 1) % len(SHARES)]
    Path(TURN).write_text(f"{due} {commit}\n")


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True).stdout.strip()


if __name__ == "__main__":
    main()
