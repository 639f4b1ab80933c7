"""Checks that this platform can run a cluster. Unlike `launch`, this module can be imported on any OS."""

from __future__ import annotations

import os
import sys

from etcray.errors import OptionsError


def check_platform() -> None:
    """Raises OptionsError unless this is Linux with /proc."""
    platform: str = sys.platform
    if platform != "linux":
        name = {"darwin": "macOS", "win32": "Windows"}.get(platform, platform)
        raise OptionsError(f"etcray servers run only on Linux, not on {name}: use a container, a VM or WSL 2")
    if not os.path.exists("/proc/self/stat"):
        raise OptionsError("etcray servers need /proc, which is not mounted here")
