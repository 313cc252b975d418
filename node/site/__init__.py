"""The decisions of a site: what it accepts, what it sends, and which model it uses."""
