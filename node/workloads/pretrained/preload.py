"""Imported before devices are forked, which saves each of them seconds and their memory."""

import os
from importlib import import_module

os.environ["USE_HUB_KERNELS"] = "NO"
os.environ["PYTORCH_NVML_BASED_CUDA_CHECK"] = "1"  # a question about GPUs must not start CUDA before a fork
import_module("peft")
