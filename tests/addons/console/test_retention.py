"""What retention has dropped is told, and a prefix that it keeps has its whole past."""

from __future__ import annotations

from urllib.parse import quote

import pytest
from msgspec.structs import replace

from etcray import Client
from etcray.protocol.spec import HistorySpec
from tests.addons.console.browser import Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.test_retention import settle

pytestmark = pytest.mark.long(part="console")


def test_a_kept_prefix_has_its_whole_past_and_dropped_changes_are_told(
    page: Page, cluster: ServedCluster
) -> None:
    def retain(*prefixes: tuple[str, None]) -> None:
        service = cluster.server.sql.channel._service
        limits = HistorySpec(directory="", retention_revisions=1, retention_prefixes=prefixes)
        spec = cluster.store_settings(replace(cluster.spec, history=limits))
        service.control.read_settings(spec.settings_version)
        settle(service._opened.store)

    def show(parameters: str) -> None:
        page.go("about:blank")
        page.go(f"{page.address}#/time?{parameters}")

    with Client(cluster.address) as client:
        for key in ("/cache/gone", "/config/gone", "/config/a"):
            revision = client.put(key, "old").revision
        ((then,),) = client.sql("SELECT max(committed_at) FROM history").fetchall()
        client.delete("/cache/gone")
        client.delete("/config/gone")
        for key in ("/config/a", "/cache/a", "/cache/a", "/cache/a"):
            client.put(key, "new")
        client.sql("SELECT 1")

    retain(("/config/", None))
    for chosen in (f"key=/config/a&at={revision}", f"key=/config/a&at={quote(then.isoformat())}"):
        show(chosen)
        page.wait_for_text("gone", ".tree")
        page.wait_for_text("old", ".difference .new")
        assert "Only the keys under /config/ are shown" in page.text(".list")
        assert "cache" not in page.text(".tree")
        assert "missing" not in page.text(".detail")
    show(f"prefix=/config/&at={revision}")
    page.wait_for_text("2 changes,")
    page.wait_for_text("config/", ".tree")
    assert "missing" not in page.text(".detail")
    assert "are incomplete" in page.text(".writes")

    for prefix in ("/cache/", "/config/"):
        show(f"key={prefix}gone&at={revision}")
        page.wait_for_text("has no version of this key", ".detail")
        page.wait_for_text("earlier changes are missing", ".detail")
        page.wait_for_text("is not kept", ".list")
        assert page.run("document.querySelector('.tree').hidden")
        for parameters, place in ((f"key={prefix}a", ".detail"), (f"prefix={prefix}", ".changes")):
            show(parameters)
            page.wait_for_text("earlier changes are missing", place)
        retain()
