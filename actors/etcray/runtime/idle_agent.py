"""Stands for an agent of a Ray node. The node wants such a process, waits for it, and ends with it; but
importing Ray costs each agent a second of CPU, and 100 MiB from then on.

    python -IS idle_agent.py never AGENT...        for the dashboard's, where there is no dashboard
    python -IS idle_agent.py PORT_FILE AGENT...    for that of runtime environments, until a task has one

The second listens in the agent's place, and becomes the agent when the node calls. That call fails, and the
node repeats it, as it does for any agent that is still starting.
"""

from __future__ import annotations

import os
import select
import socket
import sys

NEVER = "never"
LOOK_SECONDS = 1.0
"""Whether the node is still there."""


def main() -> None:
    port_file, *agent = sys.argv[1:]
    node = int(os.environ["RAY_RAYLET_PID"])
    listeners = [] if port_file == NEVER else [_listen(port_file, agent)]
    while os.getppid() == node:
        for called in select.select(listeners, [], [], LOOK_SECONDS)[0]:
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
