"""The commands of a run across sites: `hearsay invite`, `join` and `relay`."""
