"""An unprivileged user builds on an image of their own, as docs/docker.md and docs/bench.md describe.

The image has torch in a virtual environment, the oldest NumPy and pins for pip, much like NVIDIA's. For
another Python and torch, set HEARSAY_TEST_BASE_PYTHON to a conda environment outside any home folder.
"""

import json
import os
import subprocess
from importlib.metadata import version

import pytest

from tests.support.docker import BUILD_WALL_S, User, last_lines, why_no_engine
from tests.support.runs import events

pytestmark = [pytest.mark.docker, pytest.mark.release, pytest.mark.timeout(BUILD_WALL_S)]

WITH_WHEELS = """\
ARG PIP_INDEX_URL
RUN --mount=type=bind,from=given,target=/wheels python3 -m venv /opt/lab \\
    && /opt/lab/bin/pip install --no-cache-dir --no-compile {source} torch=={torch} numpy==2.3.2
ENV PATH=/opt/lab/bin:$PATH
"""
WITH_CONDA = """\
COPY --from=given / {prefix}
ENV PATH={prefix}/bin:$PATH PIP_CERT=/etc/ssl/certs/ca-certificates.crt
"""
COMMON = """\
RUN echo packaging==23.2 >/etc/pins.txt && cp /usr/lib/*-linux-gnu/libz.so.1 /usr/lib/liblab.so.1 && ldconfig
ENV PIP_CONSTRAINT=/etc/pins.txt
ENTRYPOINT ["false"]
USER 1000
"""
NETWORK = """\
devices = 2
training.local_steps = 1
radio.profile = "wifi"
radio.ber = 1e-5
runtime.clock = "paced"
runtime.deadline_slack_wall_s = 60
device.compute = "wall"
"""
SCRIPT = """\
import ctypes, pathlib, sys, time, numpy, torch, hearsay
ctypes.CDLL(pathlib.Path("recordings/library").read_text())
model = torch.nn.Linear(100, 100)
optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
with hearsay.join(model, optimiser) as peer:
    while peer.round < int(sys.argv[1]):
        time.sleep(0.05)
        loss = model(torch.randn(4, 100)).square().mean()
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        peer.step(loss)
pathlib.Path("versions").write_text(f"{sys.version_info[:2]} {torch.__version__} {numpy.__version__}")
"""
VERSIONS = (
    'import sys, torch, numpy; print(f"{sys.version_info[:2]} {torch.__version__} {numpy.__version__}")'
)
RENDER = "hearsay render compose experiment.toml --out compose.yaml --force"


def build(tag, dockerfile, given=None):
    options = ["--build-arg=PIP_INDEX_URL", *[f"--build-context=given={given}"] * bool(given)]
    done = subprocess.run(
        ["docker", "build", f"--tag={tag}", *options, "-"], input=dockerfile, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr[-3000:]


@pytest.fixture
def user(tmp_path):
    if reason := why_no_engine():
        pytest.skip(reason)
    user = User(tmp_path)
    (user.folder / "experiment.toml").write_text(NETWORK)
    (user.folder / "train.py").write_text(SCRIPT)
    (tmp_path / "disk").mkdir()
    (tmp_path / "disk/library").write_text("liblab.so.1")
    (user.folder / "recordings").symlink_to("../disk")
    user.own_files()
    yield user
    user.start("docker compose down --timeout 1 --volumes").communicate()


@pytest.fixture
def base_image(user):
    given = os.environ.get("HEARSAY_TEST_BASE_PYTHON")
    if given:
        python = WITH_CONDA.format(prefix=given)
    else:
        given = os.environ.get("PIP_FIND_LINKS")
        index = os.environ.get("TORCH_INDEX", "https://download.pytorch.org/whl/cpu")
        source = "--find-links /wheels" + f" --extra-index-url {index}" * bool(index)
        python = WITH_WHEELS.format(source=source, torch=version("torch").partition("+")[0])
    build("lab-base:1", f"FROM scratch AS given\nFROM python:3.14-slim\n{python}{COMMON}", given)
    return "lab-base:1"


def test_script_on_a_base_image_with_a_mount(user, base_image):
    assert "the link recordings leads" in user.run(f"{RENDER} -- python train.py 3")
    options = f"--base-image {base_image} --mount ../disk"
    assert "warning" not in user.run(f"{RENDER} {options} -- python train.py 3")
    output = user.run("docker compose up --scale node-1=2")
    assert "this container is idle, since another one is device 1" in output
    [folder] = user.folder.glob("runs/*/")
    summary = json.loads((folder / "summary.json").read_text())
    assert (summary["rounds"], summary["valid"]) == (3, True), output[-3000:]
    assert summary["bit_errors"] > 0
    assert min(one["cost"]["compute_air_s"] for one in events(folder, "report")) >= 0.05
    before = user.run(f"docker run --rm --entrypoint python3 {base_image} -c '{VERSIONS}'")
    assert (user.folder / "versions").read_text() == before.strip()
    assert user.owns(user.folder)

    endless = "-- python train.py 1000000"
    output = user.run(
        f"hearsay bench latency experiment.toml --compose {options} --rounds 4 --repeats 1 {endless}"
    )
    [file] = user.folder.glob("runs/bench-*/bench.json")
    [case] = json.loads(file.read_text())["cases"]
    [measured] = case["measurements"]
    assert 2 * 32 * 10_100 / 6e6 < measured["channel_wall_s"] < measured["round_period_wall_s"]
    assert "in containers" in " ".join(output.split())
    assert "channel" in output

    (user.home / "disk/library").write_text("libother.so.2")
    last = last_lines(user.run("docker compose up"))[-1]
    assert last.startswith("hearsay: the image lacks the system library libother.so.2; ")


OLD_PYTHON = """\
WORKDIR /usr/local/bin
RUN rm python3 && printf '#!/bin/sh\\n[ "$1" = -V ] && echo Python 3.13.9\\n' >python3 && chmod 755 python3
"""
OLD_PACKAGE = """\
RUN about=$(python3 -c 'import site; print(site.getsitepackages()[0])')/{0}-{1}.dist-info \\
    && mkdir -p $about && printf 'Name: {0}\\nVersion: {1}\\n' >$about/METADATA
"""


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (OLD_PYTHON, "old:1 has Python 3.13.9; use a base image with Python 3.14 or newer"),
        (OLD_PACKAGE.format("torch", "2.8.0"), "old:1 has torch 2.8.0; use a base image with 2.10 or newer"),
        (OLD_PACKAGE.format("numpy", "2.3.1"), "old:1 has numpy 2.3.1; use a base image with 2.3.2 or newer"),
    ],
    ids=["python", "torch", "numpy"],
)
def test_too_old_a_base_fails_the_build(user, change, line):
    build("old:1", f"FROM python:3.14-slim\n{change}")
    bench = user.start("hearsay bench latency --compose --base-image old:1 -- python train.py")
    assert user.finish(bench, codes=[1]).splitlines()[-1].startswith(f"hearsay: {line}; see ")
