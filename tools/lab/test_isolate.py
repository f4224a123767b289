"""Tests `isolate` as root. An outer isolation stands in for the machine, so that a failure harms nothing."""

import os
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

from isolated import ISOLATE, restart_isolated

STATE = """ip -o link; nft list tables; cat /proc/self/mounts /proc/sys/net/ipv4/ip_forward
    find /sys/fs/cgroup -type d; find /run /var/lib/skiff; ls -A "$TMPDIR"; losetup --list | grep -F "$TMPDIR"; pgrep sleep; true"""
# A node leaves such things behind, also a frozen container.
LITTER = """ip link add litter type bridge; nft add table ip litter; echo 1 >/proc/sys/net/ipv4/ip_forward
    mkdir -p /run/skiff /var/lib/skiff/litter; mount -t tmpfs litter /run/skiff
    truncate -s 1M "$TMPDIR/disk"; [ ! -e /dev/loop-control ] || losetup --find "$TMPDIR/disk"
    setsid sleep 600 >/dev/null 2>&1 &
    cd /sys/fs/cgroup; [ ! -d freezer ] || cd freezer
    mkdir kubepods; cd kubepods; echo $! >cgroup.procs
    if [ -e freezer.state ]; then echo FROZEN >freezer.state; else echo 1 >cgroup.freeze; fi
    echo ready; read -r line"""


def shell(script: str, *prefix: str | Path) -> str:
    return subprocess.check_output([*prefix, "sh", "-c", script], text=True).strip()


class Isolate(unittest.TestCase):
    def litter(self, stop: signal.Signals | None) -> int:
        command = [str(ISOLATE), "sh", "-ec", LITTER]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as process:
            assert process.stdout
            self.assertEqual(process.stdout.readline(), b"ready\n")
            if stop:
                os.killpg(process.pid, stop)
            else:
                process.communicate(b"\n")
            return process.wait()

    def test_nothing_is_left_however_the_command_ends(self) -> None:
        before = shell(STATE)
        for stop, status in (None, 0), (signal.SIGINT, -signal.SIGINT), (signal.SIGTERM, 143):
            self.assertEqual(self.litter(stop), status)
            self.assertEqual(shell(STATE), before)

    def test_a_later_run_cleans_up_after_a_killed_one(self) -> None:
        before = shell(STATE)
        self.litter(signal.SIGKILL)
        self.assertNotEqual(shell(STATE), before)

        deadline = time.monotonic() + 60
        while shell(STATE) != before and time.monotonic() < deadline:
            shell("true", ISOLATE)
        self.assertEqual(shell(STATE), before)

    def test_a_directory_of_somebody_else_is_kept(self) -> None:
        with tempfile.TemporaryDirectory(prefix="sk.") as other:
            shell("true", ISOLATE)
            self.assertTrue(os.path.isdir(other))

    def test_an_installation_is_hidden_and_unchanged(self) -> None:
        # The outer layers are shared with other tests, and the kernel stacks only two.
        machine = """for layer in /opt /usr/lib/systemd/system /var/cache; do [ ! -d $layer ] || mount -t tmpfs none $layer; done
            mount -t tmpfs none /etc; mount -t tmpfs none /usr/local/bin
            mkdir /etc/skiff; echo real >/etc/skiff/config.yaml; ln -s skiff /usr/local/bin/kubectl
            env -u LAB_ISOLATED SKIFF_TOKEN=real K3S_URL=real KUBECONFIG=real "$@"; cat /etc/skiff/config.yaml"""
        command = """env | grep =real; ls /usr/local/bin /var/lib | grep -e kubectl -e skiff
            mkdir /etc/skiff && echo test | tee /etc/skiff/config.yaml"""
        prefix = ["unshare", "--mount", "sh", "-ec", machine, "sh", "/usr/bin/python3", str(ISOLATE)]
        self.assertEqual(shell(command, *prefix), "test\nreal")

    def test_the_parameters_of_the_kernel_are_read_only(self) -> None:
        self.assertIn("Read-only", shell("{ : >>/proc/sys/kernel/panic; } 2>&1 | cat", ISOLATE))


if __name__ == "__main__":
    restart_isolated()
    os.mkdir("/var/lib/skiff")
    unittest.main()
