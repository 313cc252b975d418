"""The HTTP server of the page: its address, its access control, and what it sends to open pages."""
