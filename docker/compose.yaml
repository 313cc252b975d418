# A cluster on this machine: `docker compose up`, here or in the root, runs the quickstart with eight devices.
#
#   EXPERIMENT=private.toml docker compose up                                4 devices; the spare containers end
#   EXPERIMENT=fashion-mnist.toml HEARSAY_DATA=DIR docker compose up --scale node=10
#   NODES=4 docker compose up                                                replaces the setting `devices`
#   HEARSAY_ARGS="--set rounds=5 --set graph.kind=ring" docker compose up
#   HEARSAY_ARGS="--resume --out runs/NAME" docker compose up                after Ctrl-C
#   HEARSAY_ARGS="--set transport.shared_memory=false" docker compose up     all payloads go over TCP
#
# The run's folder is in ./runs, or in $HEARSAY_RUNS, and its files belong to the owner of that folder.
# The service `page` prints the address of the dashboard. After a change of the source, add --build.
# For your own project, `hearsay render compose` writes the same cluster.
name: hearsay

x-container: &container
  # Root only becomes the owner of the runs folder, see entrypoint.py.
  user: "0:0"
  cap_drop: [ALL]
  cap_add: [SETUID, SETGID, KILL]  # KILL: the init process passes signals on to that owner
  security_opt: ["no-new-privileges:true"]
  init: true
  stop_grace_period: 20s
  pull_policy: never  # anyone may own the names of the images in a public registry

services:
  coordinator:
    <<: *container
    image: hearsay-coordinator
    build:
      context: ${HEARSAY_CHECKOUT:-..}
      dockerfile: docker/Dockerfile
      target: coordinator
      args: [PIP_INDEX_URL, "EXTRAS=${COORDINATOR_EXTRAS:-}"]
    cap_add: [SETUID, SETGID, KILL, CHOWN]  # CHOWN: for a runs folder that the engine created
    stop_grace_period: 60s
    command: >-
      hearsay run /experiments/${EXPERIMENT:-quickstart.toml}
      --listen tcp://0.0.0.0:5555 --as-many-as node --key /key/run
      ${HEARSAY_ARGS:-}
    environment:
      NODES: ${NODES:-}  # empty: the experiment decides how many of the containers take part
      EXPERIMENT: ${EXPERIMENT:-}  # for the command that the coordinator prints if they are too few
      HEARSAY_ARGS: ${HEARSAY_ARGS:-}  # see entrypoint.py
      HEARSAY_HOLDS: /alive/coordinator
      HEARSAY_HOST_RUNS: ${HEARSAY_RUNS:-./runs}
      HEARSAY_HOST_DATA: ${HEARSAY_DATA:-./data}
      HEARSAY_HOST_FOLDER: ${HEARSAY_CHECKOUT:-..}/experiments
    volumes:
      - ${HEARSAY_RUNS:-./runs}:/runs
      - ${HEARSAY_CHECKOUT:-..}/experiments:/experiments:ro
      - key:/key
      - alive:/alive
    networks: [air]
    healthcheck:
      test: [CMD, python3, -c, "import socket; socket.create_connection(('127.0.0.1', 5555), 2)"]
      interval: 2s  # also at the start: a shorter interval for that would need Engine 25
      start_period: 60s
    depends_on: [node]  # so that Ctrl-C stops the coordinator first, which ends the run in order

  node:
    <<: *container
    image: hearsay-node
    build:
      context: ${HEARSAY_CHECKOUT:-..}
      dockerfile: docker/Dockerfile
      target: node
      args: [TORCH_INDEX, PIP_INDEX_URL, "EXTRAS=${NODE_EXTRAS:-}"]
    command: --after /key/run python -P -m node --coordinator tcp://coordinator:5555 --key /key/run
    environment:
      HEARSAY_DATA: /data
      HEARSAY_PLACES: /alive  # see entrypoint.py
      HEARSAY_PRIVATE_NETWORK: "1"  # allows gloo, which cannot encrypt
      HEARSAY_SHARED_MEMORY: /payloads
      HEARSAY_RESTARTS: "3"  # as below; only a killed device runs again, see entrypoint.py
    restart: on-failure:3
    shm_size: 8g  # a limit, not a reservation
    volumes:
      - ${HEARSAY_RUNS:-./runs}:/runs
      - ${HEARSAY_DATA:-./data}:/data:ro
      - ${HEARSAY_CHECKOUT:-..}/experiments:/experiments:ro
      - key:/key:ro
      - alive:/alive:ro
      - payloads:/payloads
    networks: [air]
    deploy:
      mode: replicated  # without it, podman-compose starts a single replica
      replicas: ${NODES:-8}

  page:
    <<: *container
    image: hearsay-coordinator
    command: hearsay serve /runs --attached
    # It listens on the host's loopback, at the first free port. A published port would be the same for all
    # clusters, or one that the container does not know.
    network_mode: host
    environment:
      HEARSAY_ENDS_WITH: /alive/coordinator
      HEARSAY_OWNER_OF: /alive/coordinator
    volumes:
      - ${HEARSAY_RUNS:-./runs}:/runs:ro
      - alive:/alive:ro
    depends_on: [coordinator]

networks:
  # Containers need no other network, and other hosts cannot reach them.
  air:
    internal: true

volumes:
  # The key of the run, in memory: gone once no container uses it.
  key:
    driver_opts: {type: tmpfs, device: tmpfs, o: mode=1777}
  # The pipe by which other containers learn that the coordinator has ended, see entrypoint.py.
  alive:
    driver_opts: {type: tmpfs, device: tmpfs, o: mode=1777}
  # Large payloads, which neighbours read in place; in memory, too.
  payloads:
    driver_opts: {type: tmpfs, device: tmpfs, o: mode=1777}
