"""Lets a script run under tools/lab/isolate. The folders of such scripts have a link to this file."""

import os
import sys
from pathlib import Path
from typing import Literal

ISOLATE = Path(__file__).resolve().with_name("isolate")


def restart_isolated(network: Literal["lan", "loopback"] = "lan") -> None:
    """Starts the script again in an isolation of its own, and returns only there."""
    if "LAB_ISOLATED" not in os.environ or os.getppid() != 1:
        sys.stdout.flush()
        os.execv(sys.executable, [sys.executable, str(ISOLATE), f"--network={network}", sys.executable, "-B", *sys.argv])
