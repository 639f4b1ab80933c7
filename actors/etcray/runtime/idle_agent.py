"""A lightweight stand-in for a Ray node's agent. The raylet waits for its agents at start-up and exits when
one dies, but a real agent imports Ray, which costs a second of CPU and 100 MiB.

    python -IS idle_agent.py never AGENT...        replaces the dashboard agent if there is no dashboard
    python -IS idle_agent.py PORT_FILE AGENT...    replaces the runtime env agent until a task needs it

The second form listens on the agent's port, and execs the real agent when the raylet calls. That call fails,
and the raylet retries it, as it does for any agent that is still starting.
"""

from __future__ import annotations

import os
import select
import socket
import sys

NEVER = "never"
POLL_SECONDS = 1.0
"""How often to check that the raylet is alive."""


def main() -> None:
    port_file, *agent = sys.argv[1:]
    node = int(os.environ["RAY_RAYLET_PID"])
    listeners = [] if port_file == NEVER else [_listen(port_file, agent)]
    while os.getppid() == node:
        for called in select.select(listeners, [], [], POLL_SECONDS)[0]:
            port = f"--runtime-env-agent-port={called.getsockname()[1]}"
            os.execv(sys.executable, [sys.executable, "-u", *agent, port])


def _listen(port_file: str, agent: list[str]) -> socket.socket:
    (host,) = (word.partition("=")[2] for word in agent if word.startswith("--node-ip-address="))
    listener = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    with open(f"{port_file}.new", "w") as file:
        file.write(str(listener.getsockname()[1]))
    os.replace(file.name, port_file)
    return listener


if __name__ == "__main__":
    main()
