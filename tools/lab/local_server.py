"""Starts `skiff server` as a child process, for tests and benchmarks. The folders of such scripts have a link to this file."""

from __future__ import annotations

import contextlib
import http.client
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

START_SECS_MAX = 120
STOP_SECS_MAX = 60
# Benchmarks measure the time of a start.
POLL_SECS = 0.01
# Below the ephemeral ports, which other tests would take while a server restarts.
PORTS = iter(random.sample(range(12000, 30000), 2000))


class Exited(Exception):
    """A program has ended that should run."""


class Process:
    """A child process whose output is appended to a log."""

    def __init__(self, command: Sequence[object], log: Path) -> None:
        self.log = log
        with log.open("a") as output:
            self.popen = subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def tail(self) -> str:
        return self.log.read_text(errors="replace")[-3000:]

    def check(self) -> None:
        if self.popen.poll() is not None:
            raise Exited(f"{self.log} ends with status {self.popen.returncode}:\n{self.tail()}")

    def kill(self, stop: signal.Signals = signal.SIGKILL) -> None:
        self.popen.send_signal(stop)
        try:
            self.popen.wait(STOP_SECS_MAX)
        except subprocess.TimeoutExpired:
            self.popen.kill()
            self.popen.wait()
            raise TimeoutError(f"{self.log} does not end within {STOP_SECS_MAX} s:\n{self.tail()}") from None


def free_port() -> int:
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise OSError("no free port is left")


@contextlib.contextmanager
def running(command: Sequence[object], log: Path, stop: signal.Signals = signal.SIGKILL) -> Iterator[Process]:
    """Runs a program until the block ends, and prints the end of its log if the block fails."""
    process = Process(command, log)
    try:
        yield process
    except Exception as error:
        if not isinstance(error, Exited):  # which has the log in its message
            print(f"--- {log}\n{process.tail()}", file=sys.stderr)
        raise
    finally:
        process.kill(stop)


@dataclass
class Server:
    """The settings of a server. By default it has no node, and listens on a free port of the loopback interface."""

    binary: str | Path
    data: Path
    flags: Sequence[object] = ()
    port: int = field(default_factory=free_port)
    config: str | Path = os.devnull
    # By default, skiff.yaml in the data directory.
    kubeconfig: Path | None = None
    is_loopback_only: bool = True
    has_node: bool = False

    def command(self) -> list[str]:
        command = [self.binary, "server", f"--config={self.config}", f"--data-dir={self.data}", f"--https-listen-port={self.port}"]
        if self.kubeconfig:
            command.append(f"--write-kubeconfig={self.kubeconfig}")
        if self.is_loopback_only:
            command.append("--bind-address=127.0.0.1")
        if not self.has_node:
            command.append("--disable-agent")
        return [str(word) for word in [*command, *self.flags]]

    @contextlib.contextmanager
    def running(self, stop: signal.Signals = signal.SIGKILL) -> Iterator[Process]:
        """Yields once the server is ready and has written its kubeconfig. Its log is beside the data directory.

        Raises `Exited` if the server ends before that.
        """
        # The kubeconfig of an earlier start may name another port.
        kubeconfig = self.kubeconfig or self.data / "skiff.yaml"
        kubeconfig.unlink(missing_ok=True)
        writes_kubeconfig = "--witness" not in self.flags

        with running(self.command(), self.data.with_suffix(".log"), stop) as process:
            deadline = time.monotonic() + START_SECS_MAX
            while (writes_kubeconfig and not kubeconfig.exists()) or not self.is_ready():
                process.check()
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the server is not ready after {START_SECS_MAX} s")
                time.sleep(POLL_SECS)
            yield process

    def is_ready(self) -> bool:
        tls = self.data / "server/tls"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=START_SECS_MAX)
        try:
            context.load_verify_locations(tls / "server-ca.crt")
            context.load_cert_chain(tls / "client-admin.crt", tls / "client-admin.key")
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()
