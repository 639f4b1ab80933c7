"""Past values: reading them whole, and what a restore does to a key's value and expiry."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray import Client
from etcray_storage.protocol import deadlines
from tests.addons.console.browser import Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.test_log_arguments import reveals, secret

pytestmark = pytest.mark.long(part="console")

LONG_TTL = deadlines.of_ttl(900_000)


@pytest.fixture
def client(cluster: ServedCluster) -> Iterator[Client]:
    with Client(cluster.address) as client:
        yield client


def restore_oldest(page: Page, key: str) -> None:
    page.go(f"{page.address}#/time?key={key}")
    page.wait_for_text(key, ".detail h2")
    page.click(".versions tbody tr:last-child button", "Restore")
    page.wait_for_text(key, "dialog h2")


def test_a_ttl_that_ends_while_the_dialog_is_open_is_refused(page: Page, client: Client) -> None:
    client.put("/z", "1", lease=LONG_TTL)
    client.put("/z", "2")
    restore_oldest(page, "/z")
    page.run(
        """(real => { window.fetch = (address, options) => {
        const body = String(address).endsWith("timetolive") ? '{"ID": "%d"}' : options.body;
        return real(address, { ...options, body });
    }; })(window.fetch)""".replace("%d", str(deadlines.at(1)))
    )  # the cluster is asked about a time long past
    page.click("dialog button", "Save")
    page.wait_for_text("Not saved: the TTL of this version has ended", "dialog")
    assert (client.get("/z").text, client.get("/z").version) == ("2", 2)


def test_a_restore_shows_what_becomes_of_the_expiry(page: Page, client: Client) -> None:
    shorter = deadlines.of_ttl(600_000)
    for key, past, now, texts in (
        ("/adds", LONG_TTL, 0, ("now: never", "after saving: at ")),
        ("/removes", 0, LONG_TTL, ("now: at ", "after saving: never")),
        ("/prolongs", LONG_TTL, shorter, ("now: at ", "after saving: at ")),
    ):
        client.put(key, "1", lease=past)
        lease = client.get(key).lease
        client.put(key, "2", lease=now)
        leases = [client.get(key).lease, lease]
        restore_oldest(page, key)
        assert all(text in page.text("dialog .expiry") for text in texts)
        shown = page.run(
            "[...document.querySelectorAll('.expiry time')].map((one) => Date.parse(one.dateTime))"
        )
        assert shown == [deadlines.time_ms_of(one) for one in leases if one]
        page.click("dialog button", "Save")
        page.wait("!document.querySelector('dialog')")
        assert client.get(key).lease == lease


def test_a_restore_from_the_list_of_changes_shows_the_new_version(page: Page, client: Client) -> None:
    first, _, _ = (client.put("/listed", value).revision for value in ("1", "2", "3"))
    page.go(f"{page.address}#/time?prefix=/listed")
    page.wait_for_text("1 → 2", ".changes")
    page.click(f".changes a[href*='new={first + 1}']")
    page.click(".versions tbody tr:last-child button", "Restore")
    page.click("dialog button", "Save")
    page.wait_for_text("version 4", ".versions")
    page.wait_for_text("3 → 1", ".chosen-change")
    page.wait_for_text("1", ".difference .new")


def test_a_past_value_is_read_and_copied_whole(page: Page, client: Client) -> None:
    past = "\n".join(f"line {number}" for number in range(50))
    revision = client.put("/whole", past).revision
    client.put("/whole", f"{past}!")
    page.go(f"{page.address}#/time?key=/whole")
    page.click(".past-value summary", f"revision {revision}")
    assert page.wait("document.querySelector('.past-value pre')?.textContent") == past
    page.run("void (navigator.clipboard.writeText = async (text) => { window.copied = text; })")
    page.click(".past-value button", "Copy")
    assert page.wait("window.copied") == past


def test_a_restore_masks_a_secret_that_it_replaces(page: Page, client: Client) -> None:
    for key, is_protobuf in (("/replaces/json", False), ("/replaces/protobuf", True)):
        client.put(key, "plain")
        client.put(key, secret({"password": "hunter2"}, is_protobuf=is_protobuf))
        restore_oldest(page, key)
        page.wait_for_text("plain", "dialog .difference")
        shown = page.text("dialog")
        assert ("***" in shown, reveals(shown)) == (True, False)
        page.click("dialog button", "Save")
        page.wait("!document.querySelector('dialog')")
        assert client.get(key).text == "plain"
