"""The programs that generate the reference pages of docs/, and the hooks that build its site."""
