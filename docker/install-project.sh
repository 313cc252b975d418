#!/bin/sh
# Add the packages of /project/requirements.txt to /opt/hearsay, which the Dockerfile names in PIP_PYTHON.
set -eu
packages=$(python -c "import sysconfig; print(sysconfig.get_path('purelib'))")

# A package that needs another torch, or a version that Hearsay does not support, fails the build.
cd /lists
python -c "from importlib.metadata import version; print('torch==' + version('torch'))" >/tmp/kept.txt
python requirements.py node >>/tmp/kept.txt

# Hearsay comes in the next layer. A package that depends on it must not make pip look for it in an index.
version=$(python -c "import json; print(json.load(open('project.json'))['version'])")
mkdir "$packages/hearsay-$version.dist-info"
printf 'Metadata-Version: 2.1\nName: hearsay\nVersion: %s\n' "$version" >"$packages/hearsay-$version.dist-info/METADATA"

# The image has only one file of plotly, so pip must install it if the project needs it.
rm -r "$packages"/plotly-*.dist-info

# Packages such as torchvision must be built for the same CPU or CUDA version as torch.
if [ -n "$TORCH_INDEX" ] && ! pip index versions --pre --no-index --find-links /wheels torch >/dev/null 2>&1; then
    export PIP_EXTRA_INDEX_URL="$TORCH_INDEX"
fi

cd /project
if grep -q 'git+' requirements.txt; then
    apt-get update -qq
    apt-get install -qq --yes --no-install-recommends git ca-certificates
    rm -rf /var/lib/apt/lists/*
fi
pip install --find-links /wheels --constraint /tmp/kept.txt --requirement requirements.txt torch
install -m 644 installed-from.json /opt/hearsay

# /tmp is the home folder of the containers' user, who could not write into root's caches there.
find /tmp -mindepth 1 -delete
