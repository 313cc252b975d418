# old: written by `hearsay render compose`. Start it with `docker compose up`.
# All devices together may use 2 cores. With fewer cores, their speeds differ less than
# they should: render the file again with a smaller --cores.
name: hearsay-old
services:
  coordinator:
    user: '0:0'
    cap_drop:
    - ALL
    cap_add:
    - SETUID
    - SETGID
    - KILL
    - CHOWN
    security_opt:
    - no-new-privileges:true
    init: true
    stop_grace_period: '60s'
    image: hearsay-node:4158361f79dc
    pull_policy: never
    build:
      context: ./.hearsay/compose
      dockerfile: docker/Dockerfile
      target: node
      args:
      - TORCH_INDEX
      - PIP_INDEX_URL
      - EXTRAS=
    command: hearsay run /experiments/experiment.toml --listen tcp://0.0.0.0:5555 --key /key/run ${HEARSAY_ARGS:-}
    environment:
      HEARSAY_HOLDS: /alive/coordinator
      HEARSAY_HOST_RUNS: ./runs
      HEARSAY_HOST_FOLDER: ./.
      HEARSAY_RENDERED_DEVICES: '2'
    volumes:
    - ./runs:/runs
    - key:/key
    - alive:/alive
    - type: bind
      source: ./.
      target: /experiments
      read_only: true
    networks:
    - air
    healthcheck:
      test:
      - CMD
      - python3
      - -c
      - import socket; socket.create_connection(('127.0.0.1', 5555), 2)
      interval: '2s'
      start_period: '60s'
    depends_on:
    - node
  node:
    user: '0:0'
    cap_drop:
    - ALL
    cap_add:
    - SETUID
    - SETGID
    - KILL
    security_opt:
    - no-new-privileges:true
    init: true
    stop_grace_period: '20s'
    image: hearsay-node:4158361f79dc
    pull_policy: never
    command:
    - --after
    - /key/run
    - python
    - -P
    - -m
    - node
    - --coordinator
    - tcp://coordinator:5555
    - --key
    - /key/run
    environment:
      HEARSAY_DATA: /data
      HEARSAY_SHARED_MEMORY: /payloads
      HEARSAY_RESTARTS: '3'
    restart: on-failure:3
    shm_size: '8g'
    volumes:
    - ./runs:/runs
    - ./data:/data:ro
    - key:/key:ro
    - alive:/alive:ro
    - payloads:/payloads
    networks:
    - air
    deploy:
      replicas: 2
      resources:
        limits:
          cpus: '1.000'
          memory: '704M'
  page:
    user: '0:0'
    cap_drop:
    - ALL
    cap_add:
    - SETUID
    - SETGID
    - KILL
    security_opt:
    - no-new-privileges:true
    init: true
    stop_grace_period: '20s'
    image: hearsay-node:4158361f79dc
    pull_policy: never
    command:
    - hearsay
    - serve
    - /runs
    - --attached
    network_mode: host
    environment:
      HEARSAY_ENDS_WITH: /alive/coordinator
      HEARSAY_OWNER_OF: /alive/coordinator
    volumes:
    - ./runs:/runs:ro
    - alive:/alive:ro
    depends_on:
    - coordinator
networks:
  air:
    internal: true
volumes:
  key:
    driver_opts:
      type: tmpfs
      device: tmpfs
      o: mode=1777
  alive:
    driver_opts:
      type: tmpfs
      device: tmpfs
      o: mode=1777
  payloads:
    driver_opts:
      type: tmpfs
      device: tmpfs
      o: mode=1777
