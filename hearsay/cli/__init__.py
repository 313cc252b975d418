"""The commands of `hearsay`, one file for each: it parses the options, and calls a function."""
