# Two images from one file: `--target coordinator`, which has no torch, and `--target node`.
#
# Local wheels, such as torch's, can be passed as a named build context. The build then needs no torch index:
# docker build --build-context wheels=DIR ...
FROM scratch AS wheels

FROM python:3.11-slim AS base
# PYTHONSAFEPATH: files in the working directory cannot hide modules.
ENV PYTHONSAFEPATH=1 PYTHONUTF8=1 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 PATH=/opt/hearsay/bin:$PATH

# What rarely changes comes first: common packages, packages of a node, then the project itself.
FROM base AS packages
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
# Index of packages, if not pip's default.
ARG PIP_INDEX_URL
RUN python3 -m venv /opt/hearsay
WORKDIR /src
COPY constraints.txt pyproject.toml README.md LICENSE docker/requirements.py docker/strip.sh ./
RUN --mount=type=bind,from=wheels,target=/wheels \
    python requirements.py > requirements.txt \
    && pip install --find-links /wheels --constraint constraints.txt -r requirements.txt

FROM packages AS packages-node
ARG TORCH_INDEX=https://download.pytorch.org/whl/cpu
# The version is that of constraints.txt, or of the local wheel.
# hadolint ignore=DL3013
RUN --mount=type=bind,from=wheels,target=/wheels \
    if ls /wheels/torch-*.whl >/dev/null 2>&1; \
    then pip install --no-index --find-links /wheels --no-deps torch; \
    else pip install --index-url "$TORCH_INDEX" --constraint constraints.txt torch; fi
# Further extras, separated by commas, such as pretrained.
ARG EXTRAS=""
RUN --mount=type=bind,from=wheels,target=/wheels \
    python requirements.py node privacy "$EXTRAS" > requirements.txt \
    && pip install --find-links /wheels --constraint constraints.txt -r requirements.txt

FROM packages AS build-coordinator
# Extras of sinks, separated by commas, such as tensorboard.
ARG EXTRAS=""
RUN --mount=type=bind,from=wheels,target=/wheels \
    python requirements.py "$EXTRAS" > requirements.txt \
    && pip install --find-links /wheels --constraint constraints.txt -r requirements.txt
COPY . .
RUN pip install --no-deps . && sh strip.sh

FROM packages-node AS build-node
COPY . .
RUN pip install --no-deps . && sh strip.sh

FROM base AS runtime
# Folders for caches, which any user can write.
ENV HOME=/tmp MPLCONFIGDIR=/tmp/matplotlib
COPY docker/entrypoint.py /usr/local/bin/entrypoint.py
RUN useradd --system --uid 10001 --no-create-home hearsay && install -d -o hearsay /runs
WORKDIR /
VOLUME /runs
USER 10001
ENTRYPOINT ["python3", "/usr/local/bin/entrypoint.py"]

FROM runtime AS coordinator
COPY --from=build-coordinator /opt/hearsay /opt/hearsay
CMD ["hearsay", "--help"]

FROM runtime AS node
COPY --from=build-node /opt/hearsay /opt/hearsay
CMD ["python", "-m", "node", "--help"]
