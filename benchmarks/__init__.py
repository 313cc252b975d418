"""Wall-clock benchmarks; each reports ratios to a reference measured in the same run."""

from pathlib import Path

# Released commands, such as `python -m benchmarks.hand_written`, name programs that are in that folder.
__path__.append(str(Path(__file__).with_name("support")))
