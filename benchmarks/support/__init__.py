"""What the benchmarks share or start: measuring code, baselines, models and the programs of ranks."""
