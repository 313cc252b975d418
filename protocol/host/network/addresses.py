"""Network addresses: their form in URLs, and whether other hosts can reach them."""

import re
from ipaddress import IPv6Address, ip_address
from urllib.parse import urlsplit

MAX_PORT = 65_535
PRIVATE_NETWORK = "HEARSAY_PRIVATE_NETWORK"
"""Compose files set this variable to 1, which allows gloo: no other host reaches their network."""


def tcp_url(host: str, port: int | str) -> str:
    """Return the TCP URL of a host (name or address) and port; IPv6 addresses are put in brackets."""
    return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"


def is_host(text: str) -> bool:
    """Return whether a text looks like a host name or an address, without scheme, port or brackets."""
    try:
        ip_address(text)
    except ValueError:
        return bool(re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_.-]*", text))
    return True


def is_local(host: str) -> bool:
    """Return whether an address is valid on its own host or link only: loopback, or link-local IPv6.

    Host names are assumed to be reachable.
    """
    try:
        address = ip_address(host)
    except ValueError:
        return False
    if isinstance(address, IPv6Address):
        return (address.ipv4_mapped or address).is_loopback or address.is_link_local
    return address.is_loopback


def is_remote(url: str) -> bool:
    """Return whether a URL is meant for other hosts."""
    return url.startswith("tcp:") and not is_local(urlsplit(url).hostname or "")
