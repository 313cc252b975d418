"""Links to neighbours on other hosts: their routes, the state of their connections, and their traffic."""
