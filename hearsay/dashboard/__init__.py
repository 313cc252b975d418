"""The page of a run in the browser: a process of its own follows event logs, and only reads."""
