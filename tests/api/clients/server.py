"""A server without a node for the tests in this directory. `SKIFF_BINARY` names the program."""

import contextlib
import os
import socket
import subprocess
import tempfile
import time

from isolated import restart_isolated
from kubernetes import config

TIMEOUT_SECS = 60

# Every script that imports this module starts a server.
restart_isolated()


def until(what, holds):
    """Waits until `holds` returns something true, and returns that."""
    deadline = time.monotonic() + TIMEOUT_SECS
    while not (found := holds()):
        assert time.monotonic() < deadline, f"{what}: not within {TIMEOUT_SECS} s"
        time.sleep(0.05)
    return found


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


@contextlib.contextmanager
def running(*flags):
    """Runs a server in a temporary data directory, as the default of the `kubernetes` client."""
    with tempfile.TemporaryDirectory() as folder, open(os.path.join(folder, "log"), "w+") as log:
        command = [os.environ["SKIFF_BINARY"], "server", "--data-dir", folder, "--disable-agent", *flags]
        command += ["--bind-address", "127.0.0.1", "--https-listen-port", str(free_port()), "--node-name", "clients"]
        server = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            until("a ready server", lambda: "server is ready" in open(log.name).read() or server.poll() is not None)
            assert server.poll() is None, open(log.name).read()
            config.load_kube_config(os.path.join(folder, "skiff.yaml"))
            yield server
        finally:
            server.terminate()
            server.wait(30)
