"""The commands of `hearsay`: for each its options, and the logic that no other tool needs."""
