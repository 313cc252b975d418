"""The diagnosis of a path that loses large packets without an ICMP error (RFC 2923)."""

LARGE_LOST = b"large lost"
"""Control message with which a site passes the diagnosis to its coordinator."""


def describe_large_loss(other: str) -> str:
    """Return the line for the user; other: who is at the other end of the connection."""
    return (
        f"the connection to {other} carries small messages but no large ones, as with a wrong MTU; lower "
        "the MTU of the site's interface or tunnel (ip link set DEVICE mtu 1280), or let ICMP pass"
    )
