#!/bin/sh
# Usage: quickstart.sh ENVIRONMENT [OPTION of `uv pip install`]...
# Installs this checkout into an environment that has uv, and uses it outside the checkout: the quickstart,
# tables in three formats, and the dashboard.
set -eu
bin=$(cd "$1/bin" && pwd)
shift
root=$(cd "$(dirname "$0")/../.." && pwd)
folder=$(mktemp -d)
trap 'rm -r "$folder"' EXIT
cd "$folder"

# Read from the file, the requirements count as direct ones. --upgrade lets no installed version decide.
"$bin/uv" pip install --python "$bin/python" --upgrade --requirements "$root/pyproject.toml" --extra node "$@"
"$bin/uv" pip install --python "$bin/python" --no-deps --reinstall "$root"

"$bin/hearsay" --help > /dev/null
"$bin/hearsay" run "$root/experiments/quickstart.toml" --out zmq
"$bin/hearsay" run "$root/experiments/quickstart.toml" --out gloo --no-figure \
    --set transport.kind=gloo --set devices=2 --set rounds=2
"$bin/uv" pip install --python "$bin/python" openpyxl
"$bin/python" "$root/tests/tools/table_and_dashboard.py"
"$bin/python" - <<'END'
import sys

import hearsay
from coordinator.results.folder.machine import describe_versions
from protocol.host.system import can_share_memory

accuracy = hearsay.load("zmq").summary.accuracy_mean
print(f"{describe_versions()}: accuracy {accuracy:.4f}")
assert accuracy > 0.95
assert can_share_memory() or sys.platform != "linux"
END
