"""The global state that users' code depends on: random generators, and variables of modules."""
