"""A server without a node for the tests in this directory. `SKIFF_BINARY` names the program."""

import contextlib
import os
import signal
import tempfile
import time
from pathlib import Path

from isolated import restart_isolated
from kubernetes import config
from local_server import Server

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


@contextlib.contextmanager
def running(*flags):
    """Runs a server in a temporary data directory, as the default of the `kubernetes` client."""
    with tempfile.TemporaryDirectory() as folder:
        server = Server(os.environ["SKIFF_BINARY"], Path(folder, "data"), ["--node-name=clients", *flags])
        with server.running(signal.SIGTERM) as process:
            config.load_kube_config(str(server.data / "skiff.yaml"))
            yield process.popen
