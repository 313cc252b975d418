# `docker compose up` trains eight devices, each in its own container, and leaves the results in ./runs.
# docker/compose.yaml defines the cluster and lists its variables. This file needs Compose 2.20 or newer.
#
# Compose prefers a compose.yaml, such as one from `hearsay render compose`, to a file of this name.
name: hearsay

include:
  - path: [docker/compose.yaml, docker/root.yaml]
    project_directory: .
    env_file: docker/root.env
