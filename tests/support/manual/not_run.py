"""The commands of the manual that test_guides.py does not run. It runs all others."""

DOCKER = "tests/hearsay/deploy/test_docker_guide.py"
BASE_IMAGE = "tests/hearsay/deploy/test_base_image.py::test_script_on_a_base_image_with_a_mount"
GPU_RUNS = "tests/runs/test_gpu_runs.py"
GPU_SITES = "tests/runs/test_gpu_sites.py::test_job_on_two_gpus_equals_one_process_on_the_cpu"
MIGRATION = "tests/project/test_migration_examples.py"
FLOWER = f"{MIGRATION}::test_a_launched_client_app_ends_with_the_weights_of_flower"
GRPO = f"{MIGRATION}::test_grpo_raises_the_reward_and_its_export_knows_the_days_of_both_devices"
EXTERNAL_BENCH = "tests/hearsay/cli/test_bench_runs.py::test_external_devices"
TORCHRUN = "tests/coordinator/launch/test_torchrun.py::test_torchrun_run_equals_local_run"
RAY = "tests/coordinator/launch/test_ray.py"
SLURM = "tests/hearsay/deploy/test_slurm.py"
WHEEL = "tests/project/test_wheel.py::test_example_with_a_wheel"

NOT_RUN = {
    "README.md": {
        "make demo": ["the stage `readme` of .ci/run runs it"],
        "make test": ["the stage `readme` of .ci/run runs it"],
        "\ndocker compose up": ["Docker", f"{DOCKER}::test_cluster_of_a_checkout"],
        "NODES=4": ["Docker", f"{DOCKER}::test_cluster_of_a_checkout"],
        "resources.gpus=[0, 1]": ["GPUs", f"{GPU_RUNS}::test_run_on_gpus_matches_cpu"],
    },
    "docs/bench-reference.md": {
        "--listen": ["other hosts", EXTERNAL_BENCH],
        "export HEARSAY_BENCH": ["other hosts"],
        "while python": ["other hosts", EXTERNAL_BENCH],
    },
    "docs/bench.md": {
        "--compose": ["Docker", BASE_IMAGE],
        "--processor gpu": ["GPUs", f"{GPU_RUNS}::test_benchmark_on_gpus"],
    },
    "docs/clusters.md": {
        "transport.kind=gloo": ["other hosts", TORCHRUN],
        "torchrun --nnodes=2": ["other hosts", TORCHRUN],
        "sbatch": ["Slurm", f"{SLURM}::test_time_limit"],
        "--launcher ray": ["Ray", f"{RAY}::test_files_travel"],
        "render kubernetes": ["Kubernetes", "tests/hearsay/deploy/test_kubernetes.py::test_files_travel"],
        "kubectl logs": ["Kubernetes"],
        "kubectl apply -f results.yaml": ["Kubernetes"],
        "kubectl wait": ["Kubernetes"],
        "kubectl cp": ["Kubernetes"],
    },
    "docs/docker.md": {
        "\ndocker compose up\n": ["Docker", f"{DOCKER}::test_script_with_hearsay_from_a_wheel"],
        "export runs/NAME": ["Docker", f"{DOCKER}::test_script_with_hearsay_from_a_wheel"],
        "docker build": ["Docker", BASE_IMAGE],
        "docker compose up --build": ["Docker", BASE_IMAGE],
        "--resume": ["Docker", f"{DOCKER}::test_table_and_component_stop_and_resume"],
        "transport.kind=gloo": ["Docker", f"{DOCKER}::test_cluster_of_a_checkout"],
        "NODES=4": ["Docker", f"{DOCKER}::test_cluster_of_a_checkout"],
    },
    "docs/fleet.md": {
        "sudo cp": ["root and systemd"],
        "sudo systemctl": ["root and systemd"],
    },
    "docs/gpus.md": {
        "resnet.toml\n": ["GPUs, and a download of CIFAR-10", f"{GPU_RUNS}::test_run_on_gpus_matches_cpu"],
        "transport.kind=nccl": ["GPUs, and a download of CIFAR-10"],
        "docker compose up": ["Docker and GPUs"],
        "device-0.invitation": ["GPUs and other hosts", GPU_SITES],
        "device-1.invitation": ["GPUs and other hosts", GPU_SITES],
    },
    "docs/install.md": {
        "python3 -m venv": ["part of an installation, which downloads packages"],
        "source .venv": ["part of an installation, which downloads packages"],
        "export PIP_EXTRA_INDEX_URL": ["part of an installation, which downloads packages"],
        "pip install": ["downloads packages", WHEEL],
    },
    "docs/migrating.md": {
        "pip install flwr": ["downloads packages"],
        "pip install trl": ["downloads packages"],
        "python train.py\n": ["other tests run both examples in full", FLOWER, GRPO],
        "export runs/RUN_ID": ["another test runs the example in full", GRPO],
    },
    "docs/studies.md": {
        "bash sweep.sh": ["Slurm", f"{SLURM}::test_tuned_sweep_survives_a_dead_node"],
        "--launcher ray": ["Ray", f"{RAY}::test_tuned_sweep_survives_a_dead_node"],
    },
    "docs/dashboard.md": {
        "ssh -L": ["another host"],
    },
    "docs/papers/deepseek-r1.md": {
        "reproduce r1": ["downloads SmolLM2, also with --quick"],
    },
    "docs/rules/gpus.md": {
        "cd docker": ["Docker and GPUs"],
        "NODES_PER_GPU": [
            "Docker and GPUs",
            "tests/hearsay/deploy/test_docker.py::test_compose_file_for_gpus",
        ],
    },
}
"""For each command, the reason, and then any tests that cover it."""
