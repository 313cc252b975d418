"""Print the requirements of the project and of the named extras, which commas or spaces separate."""

import json
import sys
from pathlib import Path

project = json.loads(Path("project.json").read_text(encoding="utf-8"))
needed = list(project["dependencies"])
for extra in " ".join(sys.argv[1:]).replace(",", " ").split():
    needed += project["optional-dependencies"][extra]
sys.stdout.write("\n".join(needed) + "\n")
