"""What a device reports and stores: reports, checkpoints, spent privacy, and its part of the mean model."""
