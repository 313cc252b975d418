"""The files of an export with which a model predicts without Hearsay."""
