# What the root's docker-compose.yaml adds to compose.yaml. Podman would refuse this option.
networks:
  air:
    driver_opts:
      # The host gets no address in the network, so that not even its own programs reach the ports of gloo.
      com.docker.network.bridge.inhibit_ipv4: "true"
