#!/usr/bin/env python3
"""agents.py BINARY [AGENTS [IDLE_SECONDS]] - time for agents to join a server, and the server's CPU usage while they idle.

Defaults: 250 agents, 60 seconds. Needs root, containerd and nft. Every agent is complete, with its own network namespace
and containerd, so the time to join includes their CPU usage on this machine.
"""

import os
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
import network
from isolated import restart_isolated
from network import row, run, until

AGENTS_MAX = 252  # addresses of the LAN
JOIN_TIMEOUT_SECS = 600
SETTLE_SECS = 20  # nodes probe the pod network after they join


def mac(number):
    return f"02:00:00:00:00:{number:02x}"


class Machine(network.Machine):
    def __init__(self, number, count, root):
        self.name, self.data, self.process = f"n{number}", f"{root}/{number}", None
        network.Host.__init__(self, f"/run/netns/{self.name}", f"192.0.2.{number}")
        run(f"ip netns add {self.name}")
        run(f"ip link add port{number} up master br0 type veth peer name eth0 address {mac(number)} netns {self.name}")
        lines = ["link set lo up", "link set eth0 addrgenmode none", "link set eth0 up", f"address add {self.ip}/24 dev eth0"]
        lines.append("route add default via 192.0.2.254")
        # All namespaces share the kernel's limit on dynamic ARP entries.
        lines += [f"neighbour add 192.0.2.{peer} lladdr {mac(peer)} dev eth0" for peer in [*range(1, count + 1), 254]]
        subprocess.run([*self.prefix.split(), "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)

    def cpu_seconds(self):
        """Includes finished child processes, such as nft."""
        with open(f"/proc/{self.process.pid}/stat") as stat:
            return sum(map(int, stat.read().rpartition(")")[2].split()[11:15])) / os.sysconf("SC_CLK_TCK")


class Cluster(network.Cluster):
    def __init__(self, count, root):
        run(f"ip link add br0 up address {mac(254)} type bridge")
        run("ip address add 192.0.2.254/24 dev br0")
        self.machines = [Machine(number, count, root) for number in range(1, count + 1)]

    def ready_nodes(self):
        self.connect()
        return sum("KubeletReady" in str(node["status"].get("conditions")) for node in self.call("GET", "/api/v1/nodes")["items"])


def measure(count, idle_seconds, root):
    cluster = Cluster(count + 1, root)
    server, *agents = cluster.machines
    server.start("server")
    until("the server", cluster.ready_nodes)
    row("what", "measured", "target")
    row("---", "---", "---")

    started, cpu = time.monotonic(), server.cpu_seconds()
    for agent in agents:
        agent.start(f"agent --server https://{server.ip}:6443 --token-file {server.data}/server/token")
    while (ready := cluster.ready_nodes() - 1) < count:
        if time.monotonic() - started > JOIN_TIMEOUT_SECS or any(agent.process.poll() is not None for agent in agents):
            sys.exit(f"only {ready} of {count} agents became Ready")
        time.sleep(0.5)
    row(f"{count} agents start and become Ready", f"{time.monotonic() - started:.1f} s", "60 s")
    row("CPU time of the server meanwhile", f"{server.cpu_seconds() - cpu:.2f} s")

    time.sleep(SETTLE_SECS)
    started, cpu = time.monotonic(), server.cpu_seconds()
    time.sleep(idle_seconds)
    usage = (server.cpu_seconds() - cpu) / (time.monotonic() - started)
    if (ready := cluster.ready_nodes() - 1) < count:
        sys.exit(f"only {ready} of {count} agents stayed Ready")
    row(f"CPU of the server with {count} idle agents", f"{usage:.2%} of a core", "5%")
    row("RSS of the server; of an agent", f"{server.rss()}; {agents[-1].rss()}")


def main(_binary, count="250", idle_seconds="60"):
    if not (count.isdecimal() and idle_seconds.isdecimal() and 0 < int(count) <= AGENTS_MAX):
        sys.exit(f"AGENTS must be between 1 and {AGENTS_MAX}, and IDLE_SECONDS a whole number")
    restart_isolated("loopback")
    return measure(int(count), int(idle_seconds), tempfile.mkdtemp())


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 4 else __doc__)
