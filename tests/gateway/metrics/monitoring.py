"""A real Prometheus, in a folder of the test's own, and what it answers."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any, Final

from etcray_bench.etcd import free_ports
from tests.examples.blocks import example

WAIT_SECONDS: Final = 90.0
"""Until something shows that a few scrapes show, also where the machine has much else to do."""

SETTINGS: Final = """
global:
  scrape_interval: 1s
  evaluation_interval: 1s
rule_files: [rules.yml]
"""

# What etcd's own rules ask, with a window of seconds in place of minutes. Where slowness is not what a test
# makes, the limits are high: all members and the gateway share a process, on a machine that may be busy.
RULES: Final = """
groups:
  - name: test
    rules:
      - alert: MemberDown
        expr: sum without (instance) (up{job=~".*etcd.*"} == bool 0) > 0
      - alert: PeerUnreachable
        expr: sum without (instance, To) (rate(etcd_network_peer_sent_failures_total[10s])) > 0.01
      - alert: MajorityDown
        expr: >
          sum without (instance) (up{job=~".*etcd.*"} == bool 1)
          < (count without (instance) (up{job=~".*etcd.*"}) + 1) / 2
      - alert: NoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
      - alert: SlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[10s])) > 0.5
      - alert: SlowTables
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket[10s])) > 8
      - alert: SlowPeer
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[10s])) > 3
      - alert: FailedProposals
        expr: rate(etcd_server_proposals_failed_total[10s]) > 5
      - alert: QuotaNear
        expr: 100 * etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 95
"""


def secure(scraping: str, folder: Path) -> str:
    """With what is needed for TLS, from the files in a folder."""
    return (
        scraping.replace("# tls_config", "tls_config")
        .replace("http:", "https:")
        .replace("_file: ", f"_file: {folder}/")
    )


def documented_scraping() -> str:
    return example("monitoring.md", "scrape_configs")


class Prometheus:
    """Scrapes what one gateway lists."""

    def __init__(self, directory: Path, gateway: str, certificates: Path | None = None) -> None:
        """`certificates`: a folder with those that it needs, if the gateway speaks TLS."""
        program = shutil.which("prometheus")
        assert program is not None
        directory.mkdir()
        scraping = documented_scraping().replace("127.0.0.1:2379", gateway)
        if certificates is not None:
            scraping = secure(scraping, certificates)
        (directory / "prometheus.yml").write_text(SETTINGS + scraping)
        (directory / "rules.yml").write_text(RULES)
        self._address = f"127.0.0.1:{free_ports(1)[0]}"
        self._log = directory / "log"
        with self._log.open("wb") as output:
            self._process = subprocess.Popen(
                [
                    program,
                    f"--config.file={directory}/prometheus.yml",
                    f"--storage.tsdb.path={directory}/data",
                    f"--web.listen-address={self._address}",
                ],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    def __enter__(self) -> Prometheus:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def ask(self, what: str, **parameters: str) -> Any:
        """None while it is starting."""
        assert self._process.poll() is None, self._log.read_text()
        query = urllib.parse.urlencode(parameters)
        try:
            with urllib.request.urlopen(f"http://{self._address}/api/v1/{what}?{query}", timeout=10) as got:
                return json.load(got)["data"]
        except OSError:
            return None

    def query(self, expression: str) -> list[dict[str, Any]]:
        found = self.ask("query", query=expression)
        return [] if found is None else list(found["result"])

    def up(self) -> dict[str, str]:
        """By instance: "1" if it answers."""
        return {found["metric"]["instance"]: found["value"][1] for found in self.query("up")}

    def firing(self) -> set[tuple[str, str]]:
        """The names of alerts, each with the instance or else the role that it is about."""
        found = self.ask("alerts") or {"alerts": []}
        labels = [alert["labels"] for alert in found["alerts"]]
        return {(of["alertname"], of.get("instance", of.get("role", ""))) for of in labels}

    def await_firing(self, *expected: tuple[str, str]) -> set[tuple[str, str]]:
        """All that fires once these do."""
        deadline = time.monotonic() + WAIT_SECONDS
        while not set(expected) <= (firing := self.firing()):
            assert time.monotonic() < deadline, f"{firing} in place of {expected}"
            time.sleep(0.2)
        return firing
