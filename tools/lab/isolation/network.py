"""The network of an isolated command."""

import enum
import subprocess

from .kernel import Namespace, unshare

# From the range for benchmarks, and apart from the networks that labs and tests make.
ADDRESS = "198.18.255.1"
LAN = f"""link add eth0 up type veth peer name vethlan
link set vethlan up
address add {ADDRESS}/24 dev eth0
route add default via 198.18.255.254
"""


class Network(enum.Enum):
    LAN = "lan"
    LOOPBACK = "loopback"
    HOST = "host"

    def enter(self) -> None:
        if self is Network.HOST:
            return
        unshare(Namespace.NET)
        commands = "link set lo up\n" + (LAN if self is Network.LAN else "")
        subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
