"""Print the requirements of the project and of the named extras, which commas or spaces separate."""

import sys
import tomllib
from pathlib import Path

project = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))["project"]
needed = list(project["dependencies"])
for extra in " ".join(sys.argv[1:]).replace(",", " ").split():
    needed += project["optional-dependencies"][extra]
sys.stdout.write("\n".join(needed) + "\n")
