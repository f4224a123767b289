#!/usr/bin/env python3
"""Puts a host of a lab behind a slow link until this process ends. It needs no netem. Run it on host 0:

    lab on NAME 0 slow_link.py HOST KBIT-PER-SECOND DELAY-MS

Each direction has that rate and that delay, and drops what would wait in its queue for more than half a second.
It prints one line when the link is in place. Afterwards, the host is on the LAN again.
"""

import collections
import fcntl
import os
import select
import signal
import struct
import subprocess
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TAP_NO_PI = 0x1002
QUEUE_SECS = 0.5


class Direction:
    def __init__(self, source: int, target: int) -> None:
        self.source = source
        self.target = target
        self.busy_until = 0.0
        self.frames: collections.deque[tuple[float, bytes]] = collections.deque()

    def receive(self, bytes_per_second: float, delay_secs: float) -> None:
        frame = os.read(self.source, 65536)
        now = time.monotonic()
        if self.busy_until - now <= QUEUE_SECS:
            self.busy_until = max(self.busy_until, now) + len(frame) / bytes_per_second
            self.frames.append((self.busy_until + delay_secs, frame))

    def deliver(self) -> None:
        while self.frames and self.frames[0][0] <= time.monotonic():
            os.write(self.target, self.frames.popleft()[1])


def link(*words: str) -> None:
    subprocess.run(["ip", "link", *words], check=True)


def tap(name: str, bridge: str) -> int:
    file = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    link("set", name, "master", bridge, "up")
    return file


def relay(directions: list[Direction], bytes_per_second: float, delay_secs: float) -> None:
    while True:
        due = min((direction.frames[0][0] for direction in directions if direction.frames), default=None)
        wait = None if due is None else max(due - time.monotonic(), 0)
        readable = select.select([direction.source for direction in directions], [], [], wait)[0]
        for direction in directions:
            if direction.source in readable:
                direction.receive(bytes_per_second, delay_secs)
            direction.deliver()


def main() -> None:
    host, kbit, delay_ms = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())

    # The LAN's bridge has the address of one of its ports, and the hosts know it. It keeps that; the port gets another.
    shown = subprocess.run(["ip", "-br", "link", "show", "lan"], check=True, text=True, stdout=subprocess.PIPE).stdout
    link("set", "lan", "address", shown.split()[2])

    link("add", f"far{host}", "up", "type", "bridge")
    near = tap(f"near-end{host}", "lan")
    far = tap(f"far-end{host}", f"far{host}")
    link("set", f"h{host}", "address", f"02:00:00:00:00:{int(host):02x}", "master", f"far{host}")
    try:
        print("up", flush=True)
        relay([Direction(near, far), Direction(far, near)], int(kbit) * 125, int(delay_ms) / 1000)
    finally:
        link("set", f"h{host}", "master", "lan")
        link("delete", f"far{host}")


if __name__ == "__main__":
    main()
