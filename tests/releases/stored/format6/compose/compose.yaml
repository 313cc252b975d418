# old: written by `hearsay render compose`.
# Images: docker compose -f docker/compose.yaml build, in the sources.
# Before the first run: mkdir -p runs data. The files of a run belong to the owner of runs.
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
    security_opt:
    - no-new-privileges:true
    init: true
    stop_grace_period: '20s'
    image: hearsay-coordinator
    command:
    - hearsay
    - run
    - /experiments/experiment.toml
    - --listen
    - tcp://0.0.0.0:5555
    - --key
    - /key/run
    volumes:
    - ./runs:/runs
    - key:/key
    - alive:/alive
    - type: bind
      source: ./.
      target: /experiments
      read_only: true
    environment:
      HEARSAY_HOLDS: /alive/coordinator
    healthcheck:
      test:
      - CMD
      - python3
      - -c
      - import socket; socket.create_connection(('127.0.0.1', 5555), 2).close()
      interval: '2s'
      timeout: '5s'
      retries: 30
    networks:
    - air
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
    image: hearsay-node
    command:
    - python
    - -P
    - -m
    - node
    - --coordinator
    - tcp://coordinator:5555
    - --key
    - /key/run
    volumes:
    - ./runs:/runs
    - ./data:/data:ro
    - key:/key:ro
    - payloads:/payloads
    environment:
      HEARSAY_DATA: /data
      HEARSAY_SHARED_MEMORY: /payloads
    restart: on-failure:3
    depends_on:
      coordinator:
        condition: service_healthy
    deploy:
      replicas: 2
      resources:
        limits:
          cpus: '1.000'
          memory: '704M'
    networks:
    - air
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
    image: hearsay-coordinator
    command:
    - hearsay
    - serve
    - /runs
    - --attached
    network_mode: host
    environment:
      HEARSAY_ENDS_WITH: /alive/coordinator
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
