"""Hosts and networks made of namespaces. They need no root, and no packet leaves them."""

import os
import subprocess
from contextlib import ExitStack
from itertools import count

import pytest

REQUIRED = "HEARSAY_TEST_NAMESPACES"
"""If this variable is set, tests fail where they would be skipped for lack of namespaces or programs."""
NAT = """table ip router {
    chain leaving { type nat hook postrouting priority srcnat; oifname cable masquerade; }
    chain passing { type filter hook forward priority filter; iifname cable ct state new,invalid drop; }
    chain arriving { type filter hook input priority filter; iifname cable drop; }
}"""


def _give_up(reason):
    if os.environ.get(REQUIRED):
        raise RuntimeError(reason)
    pytest.skip(reason)


class Host:
    """A host with its own name and network; it ends with the process that holds its namespaces."""

    def __init__(self, stack, name, hosts, within=()):
        boot = f"hostname {name} && ip link set lo up && mount --bind {hosts} /etc/hosts && echo up && cat"
        self.process = stack.enter_context(
            subprocess.Popen(
                [*within, "unshare", "--net", "--uts", "--mount", "sh", "-c", boot],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            )
        )
        if self.process.stdout.readline() != "up\n":
            _give_up(f"no namespaces here: {self.process.stderr.read().strip()}")

    def as_its_user(self):
        """Return the `within` of further hosts, to which this one can then lay cables."""
        return ["nsenter", "--preserve-credentials", "--user", "--target", str(self.process.pid)]

    def command(self, *command):
        """Return the command that runs another one on this host."""
        return [*self.as_its_user(), "--net", "--uts", "--mount", *map(str, command)]

    def entry(self):
        """Return Python code that moves its process to this host."""
        files = [f"/proc/{self.process.pid}/ns/{name}" for name in ("user", "net", "uts", "mnt")]
        return (
            f"import ctypes, os\nfor file in {files}: assert not ctypes.CDLL(None).setns(os.open(file, 0), 0)"
        )

    def do(self, command):
        script = f"PATH=$PATH:/usr/sbin; {command}"  # Debian has nft and tc there
        done = subprocess.run(self.command("sh", "-ec", script), capture_output=True, text=True)
        if done.returncode:
            _give_up(f"no network between namespaces here: {done.stderr.strip()}")


class Network:
    """A switch for machines with addresses in 10.9.0.0/24."""

    def __init__(self, stack, folder):
        self._hosts = folder / "hosts"
        self._hosts.write_text("127.0.0.1 localhost\n")
        self.switch = Host(stack, "switch", self._hosts, ["unshare", "--map-root-user"])
        self.switch.do("ip link add switch up type bridge")
        self._numbers = count(1)

    def new_address(self):
        """Return an address that no machine has had."""
        return f"10.9.0.{next(self._numbers)}"

    def new_host(self, stack, name):
        """Return a host without a cable."""
        return Host(stack, name, self._hosts, self.switch.as_its_user())


class Machine:
    """A host on a network, perhaps behind a router with NAT that lets nothing in, or on a slow link."""

    def __init__(self, network, name, *, has_nat=False, rate_bits_per_s=0):
        self.name, self.address = name, network.new_address()
        self._network, self._has_nat, self._rate_bits_per_s = network, has_nat, rate_bits_per_s
        self.running = ExitStack()
        """What ends when the machine is switched off."""
        self.host = self._edge = None

    def switch_on(self):
        """Boot with new namespaces, which know nothing of earlier connections."""
        name, switch = self.name, self._network.switch
        self.host = self._edge = self._network.new_host(self.running, name)
        if self._has_nat:
            self._edge = self._network.new_host(self.running, "router")
            self._edge.do(
                f"ip link add lan up type veth peer name cable netns {self.host.process.pid}; "
                f"ip address add 192.168.0.1/24 dev lan; echo 1 > /proc/sys/net/ipv4/ip_forward; nft '{NAT}'"
            )
            self.host.do(
                "ip address add 192.168.0.2/24 dev cable; ip link set cable up; "
                "ip route add default via 192.168.0.1"
            )
        switch.do(
            f"ip link add {name} up master switch type veth peer name cable netns {self._edge.process.pid}"
        )
        self._edge.do(f"ip link set cable address {self._mac()} up; {self._configuration()}")
        if self._rate_bits_per_s:
            limit = f"root tbf rate {self._rate_bits_per_s}bit burst 8kb latency 200ms"
            switch.do(f"tc qdisc add dev {name} {limit}")
            self._edge.do(f"tc qdisc add dev cable {limit}")

    def _mac(self):
        """Return a hardware address that outlasts a reboot, as the neighbours' ARP caches expect."""
        return f"02:00:00:00:00:{int(self.address.rpartition('.')[2]):02x}"

    def _configuration(self):
        # The gateway does not exist: packets for private addresses vanish, as they do on the internet.
        return f"ip address add {self.address}/24 dev cable; ip route replace default via 10.9.0.254"

    def switch_off(self):
        """Cut the power. The cable goes first, so that no peer sees a connection close."""
        self._network.switch.do(f"ip link delete {self.name}")
        self.running.close()

    def set_connected(self, is_connected):
        """Let the switch pass or drop all packets of this machine."""
        self._network.switch.do(f"ip link set {self.name} {'master switch' if is_connected else 'nomaster'}")

    def drop_large_packets(self):
        """Lose arriving packets above 1,300 bytes without an ICMP error, until `pass_large_packets`."""
        chain = "chain arriving { type filter hook input priority filter; meta length > 1300 drop; }"
        self.host.do(f"nft 'table ip mtu {{ {chain}; }}'")

    def pass_large_packets(self):
        self.host.do("nft delete table ip mtu")

    def change_address(self):
        """Give the machine, or its router, a new address."""
        old, self.address = self.address, self._network.new_address()
        self._edge.do(f"ip address delete {old}/24 dev cable; {self._configuration()}")
