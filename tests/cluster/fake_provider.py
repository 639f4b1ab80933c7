"""Ray's fake node provider, loaded by a real autoscaler on one of the `Hosts`.

Its nodes would share one address, hostname and disk. Here each gets its own, and the disk ends with the node.
"""

from __future__ import annotations

import subprocess
from typing import Any
from unittest import mock

from ray._private import parameter, services
from ray.autoscaler._private.fake_multi_node.node_provider import FakeMultiNodeProvider

from etcray.runtime.ray_settings import without_helpers


class Provider(FakeMultiNodeProvider):
    def _create_node_with_resources_and_labels(self, *arguments: Any) -> None:
        parameters, start_process = parameter.RayParams, services.start_ray_process
        with self.lock:
            number = 101 + self._next_node_id
            address, data = f"10.99.0.{number}", self.provider_config["data_directory"]
            subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
            script = f'hostname node{number} && mount -t tmpfs disk {data} && exec "$@"'

            def with_address(**given: Any) -> Any:
                return parameters(**given | {"node_ip_address": address, "object_store_memory": 80_000_000})

            def start(command: list[str], kind: str, **options: Any) -> Any:
                apart = ["unshare", "--uts", "--mount", "sh", "-c", script, "sh"] if kind == "raylet" else []
                return start_process([*apart, *command], kind, **options)

            with (
                mock.patch.object(parameter, "RayParams", with_address),
                mock.patch.object(services, "start_ray_process", start),
                without_helpers(),
            ):
                super()._create_node_with_resources_and_labels(*arguments)
