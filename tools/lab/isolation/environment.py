"""The variables that an isolated command gets."""

import re
from collections.abc import Mapping
from pathlib import Path

from .network import Network

# Tells tools and tests that they are isolated, by the outer PID of process 1. The installer would keep a name that begins with SKIFF_.
MARKER = "LAB_ISOLATED"

# These configure skiff or its clients, or lead to the caller's clusters, buckets and session.
SETTINGS = re.compile(r"(SKIFF|K3S|INSTALL_K3S|KUBERNETES|HELM|AWS|RESTIC|CONTAINERD|CONTAINER_RUNTIME|XDG)_.*|KUBECONFIG|NOTIFY_SOCKET")
PROXIES = re.compile(r"(https?|all|no)_proxy", re.IGNORECASE)
# These configure tests and builds. Add the variable of a new test here.
OF_TESTS = re.compile(
    r"""SKIFF_( BIN | BINARY | DYNAMIC_BIN | (OLD|REFUSED)_BINARY | RUNTIME_(ROOT|SHIM|SUITE) | RESTIC | KINE | MOTO_PYTHON
              | UPSTREAM | REGENERATE | CASES | SEEDS? | WORKER_SEEDS | SERVER_(KILLS|PORTS) | GIT_COMMIT
              | (BOARD|BUILD|COVERAGE|CRASH|POWER|TRIAL|VM)_.* )""",
    re.VERBOSE,
)


def of_command(caller: Mapping[str, str], scratch: Path, network: Network, init: int) -> dict[str, str]:
    kept = {name: value for name, value in caller.items() if OF_TESTS.fullmatch(name) or not SETTINGS.fullmatch(name)}
    if network is not Network.HOST:
        kept = {name: value for name, value in kept.items() if not PROXIES.fullmatch(name)}
        kept["CARGO_NET_OFFLINE"] = "true"
    if level := caller.get("LAB_LOG_LEVEL"):
        kept["SKIFF_LOG_LEVEL"] = level

    # The home directory has the caller's kubeconfig, but also tools.
    home = caller.get("HOME", "/root")
    tools = {"CARGO_HOME": f"{home}/.cargo", "RUSTUP_HOME": f"{home}/.rustup", "PYTHONUSERBASE": f"{home}/.local"}
    return tools | kept | {MARKER: str(init), "HOME": str(scratch / ".home"), "TMPDIR": str(scratch)}
