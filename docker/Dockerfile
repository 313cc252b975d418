# Four images from one file: `--target coordinator`, which has no torch, and `--target node`. For `hearsay render
# compose`, `--target project` adds the packages of project/requirements.txt, and `--target on-base` does so on BASE_IMAGE.
#
# Hearsay is the last layer of each, so a change of its source reinstalls no package.
#
# Local wheels, such as torch's, can be passed as a named build context. The build then needs no torch index:
# docker build --build-context wheels=DIR ...
ARG BASE_IMAGE=scratch

FROM scratch AS wheels

FROM python:3.14-slim AS base
# PYTHONSAFEPATH: files in the working directory cannot hide modules.
ENV PYTHONSAFEPATH=1 PYTHONUTF8=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PATH=/opt/hearsay/bin:$PATH
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1

# Later stages read only the table `project` of pyproject.toml, so changes of the others leave their caches valid.
FROM base AS lists
WORKDIR /lists
COPY constraints.txt pyproject.toml docker/requirements.py docker/strip.sh ./
RUN python3 -c "import json, tomllib; print(json.dumps(tomllib.load(open('pyproject.toml', 'rb'))['project']))" > project.json \
    && rm pyproject.toml && chmod 644 ./*

# The images are built on the stages that install their packages: a copy of torch for CUDA would take 5 GB more.
FROM base AS environment
# Index of packages, if not pip's default.
ARG PIP_INDEX_URL
# The pip of the base installs into the virtual environment.
ARG PIP_PYTHON=/opt/hearsay/bin/python
# The base has no bytecode, so each process would spend over a second compiling the standard library.
RUN python3 -m compileall -qq -x '/(site-packages|encodings|idlelib|tkinter|turtle.*|pydoc_data|_pyrepl)\b' \
        "$(python3 -c "import sysconfig; print(sysconfig.get_path('stdlib'))")" \
    && python3 -m venv --without-pip /opt/hearsay \
    && useradd --system --uid 10001 --no-create-home hearsay && install -d -o hearsay /runs
WORKDIR /lists
COPY --from=lists /lists .

FROM environment AS hearsay
# hadolint ignore=DL3013
RUN --mount=type=bind,from=wheels,target=/wheels \
    pip install --find-links /wheels --constraint constraints.txt hatchling
COPY . /src
RUN pip install --no-deps --no-build-isolation --root /layer /src \
    && install -D -m 644 /src/docker/entrypoint.py /layer/usr/local/bin/entrypoint.py

FROM environment AS packages-coordinator
# Extras of sinks, separated by commas, such as tensorboard.
ARG EXTRAS=""
RUN --mount=type=bind,from=wheels,target=/wheels \
    python requirements.py "$EXTRAS" > requirements.txt \
    && pip install --find-links /wheels --constraint constraints.txt -r requirements.txt \
    && sh strip.sh

FROM environment AS packages-node
# Empty: pip's default index, whose torch is built for CUDA.
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
# The version is that of a local wheel for this Python, or else that of constraints.txt.
# The next step installs its dependencies, since the index of torch has only some of their versions.
# hadolint ignore=DL3013
RUN --mount=type=bind,from=wheels,target=/wheels \
    if pip index versions --pre --no-index --find-links /wheels torch 2>/dev/null; \
    then pip install --no-index --find-links /wheels --no-deps torch; \
    else pip install ${TORCH_INDEX:+"--index-url=$TORCH_INDEX"} --constraint constraints.txt --no-deps torch; fi \
    && sed -i /^torch==/d constraints.txt \
    && rm -rf "$(python -c "import sysconfig; print(sysconfig.get_path('purelib'))")/torch/include"
# Further extras, separated by commas, such as pretrained.
ARG EXTRAS=""
RUN --mount=type=bind,from=wheels,target=/wheels \
    python requirements.py node privacy "$EXTRAS" > requirements.txt \
    && pip install --find-links /wheels --constraint constraints.txt -r requirements.txt \
    && sh strip.sh

FROM packages-coordinator AS coordinator
# Folders for caches, which any user can write.
ENV HOME=/tmp MPLCONFIGDIR=/tmp/matplotlib
WORKDIR /
VOLUME /runs
ENTRYPOINT ["python3", "/usr/local/bin/entrypoint.py"]
COPY --from=hearsay /layer /
USER 10001
CMD ["hearsay", "--help"]

FROM packages-node AS runtime-node
ENV HOME=/tmp MPLCONFIGDIR=/tmp/matplotlib
# On GPUs, torch would compile some operators with Triton, which needs a C compiler.
ENV TORCH_DISABLE_NATIVE_JIT=1
# GKE mounts the driver of the GPUs there.
ENV LD_LIBRARY_PATH=/usr/local/nvidia/lib64
WORKDIR /
VOLUME /runs
ENTRYPOINT ["python3", "/usr/local/bin/entrypoint.py"]
CMD ["python", "-m", "node", "--help"]

FROM runtime-node AS project
ARG PIP_INDEX_URL
ARG PIP_PYTHON=/opt/hearsay/bin/python
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
RUN --mount=type=bind,from=wheels,target=/wheels \
    --mount=type=bind,source=project,target=/project,rw \
    --mount=type=bind,source=docker/install-project.sh,target=/install-project.sh \
    sh /install-project.sh
COPY --from=hearsay /layer /
USER 10001

# hadolint ignore=DL3006
FROM $BASE_IMAGE AS on-base
USER 0
ARG BASE_IMAGE
ARG PIP_INDEX_URL
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
ARG EXTRAS=""
ENV PYTHONSAFEPATH=1 PYTHONUTF8=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /
RUN python3 -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null \
    || { echo "hearsay: $BASE_IMAGE has $(python3 -V 2>/dev/null || echo no python3); use a base image with Python 3.14 or newer"; exit 1; }
RUN --mount=type=bind,from=wheels,target=/wheels \
    --mount=type=bind,source=pyproject.toml,target=/lists/pyproject.toml \
    --mount=type=bind,source=docker/on_base.py,target=/lists/on_base.py \
    --mount=type=bind,source=project,target=/project,rw \
    python3 /lists/on_base.py "$EXTRAS"
RUN --mount=type=bind,from=wheels,target=/wheels \
    --mount=type=bind,target=/src,rw \
    PIP_CONSTRAINT="" /opt/hearsay/bin/python -m pip install --find-links /wheels --no-deps /src \
    && install -D -m 644 /src/docker/entrypoint.py /usr/local/bin/entrypoint.py \
    && install -d -o 10001 /runs
# USER: older versions of torch look up the user's name, and the owner of the runs folder has none in the image.
ENV PATH=/opt/hearsay/bin:$PATH HOME=/tmp USER=hearsay MPLCONFIGDIR=/tmp/matplotlib TORCH_DISABLE_NATIVE_JIT=1
VOLUME /runs
ENTRYPOINT ["python3", "/usr/local/bin/entrypoint.py"]
USER 10001

FROM runtime-node AS node
COPY --from=hearsay /layer /
USER 10001
