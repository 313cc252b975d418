# Devices on GPUs instead of CPUs, over the cluster of compose.yaml: a service for each GPU.
#
#   TORCH_INDEX=URL docker compose -f compose.yaml -f compose.gpu.yaml up --build
#   NODES_PER_GPU=4 TORCH_INDEX=URL docker compose -f compose.yaml -f compose.gpu.yaml up --build
#
# URL is the index of torch wheels for the CUDA version of your driver; see torch's installation page. The host needs
# the NVIDIA Container Toolkit. For more GPUs copy node-gpu1, and add it to depends_on; with a single GPU use
# --scale node-gpu1=0.
# All these services have the alias `node`, so that the coordinator counts them.

x-gpu-node: &gpu-node
  extends:
    file: compose.yaml
    service: node
  image: hearsay-node-cuda
  build:
    args:
      TORCH_INDEX: ${TORCH_INDEX:?set it to the index of torch wheels for your CUDA}
  networks:
    air:
      aliases: [node]

services:
  coordinator:
    environment:
      NODES: all  # any value: each container is a device, whatever the experiment says
    depends_on: [node-gpu0, node-gpu1]

  node:
    deploy:
      replicas: 0

  node-gpu0:
    <<: *gpu-node
    deploy:
      replicas: ${NODES_PER_GPU:-1}
      resources:
        reservations:
          devices:
            - driver: nvidia
              device_ids: ["0"]
              capabilities: [gpu]

  node-gpu1:
    <<: *gpu-node
    deploy:
      replicas: ${NODES_PER_GPU:-1}
      resources:
        reservations:
          devices:
            - driver: nvidia
              device_ids: ["1"]
              capabilities: [gpu]
