"""The commands of `hearsay`, a module or package for each."""
