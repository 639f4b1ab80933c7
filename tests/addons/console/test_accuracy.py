"""What the console shows is current and complete, or it says that it is not. The browser is west of UTC."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from etcray import Client
from tests.addons.console.browser import Browser, Page
from tests.gateway.metrics.served_cluster import ServedCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def client(cluster: ServedCluster) -> Iterator[Client]:
    with Client(cluster.address) as client:
        yield client


@pytest.fixture
def page(browser: Browser, cluster: ServedCluster) -> Iterator[Page]:
    page = browser.open(f"http://{cluster.address}/", "America/Los_Angeles")
    yield page
    page.close()
    assert not page.errors


def texts(page: Page, selector: str) -> list[str]:
    found: list[str] = page.run(
        f"[...document.querySelectorAll({json.dumps(selector)})].map((it) => it.textContent)"
    )
    return found


@pytest.mark.parametrize("area", ["keys", "time"])
def test_a_folder_is_read_again_when_it_opens(page: Page, client: Client, area: str) -> None:
    for name in ("inner/gone", "inner/kept", "other"):
        client.put(f"{area}/{name}", "x")
    page.go(f"{page.address}#/{area}?key={area}/inner/kept")
    page.wait_for_text("gone", ".tree")
    page.click("[role=treeitem]", f"{area}/")
    page.wait("!document.querySelector('.tree').innerText.includes('gone')")
    client.delete(f"{area}/inner/gone")
    client.put(f"{area}/inner/fresh", "x")
    client.put(f"{area}/added", "x")
    page.click(".detail a", f"{area}/added")
    page.wait_for_text("added", ".tree")
    page.wait_for_text("fresh", ".tree")
    assert "gone" not in page.text(".tree")


def test_a_late_answer_does_not_replace_a_newer_level(page: Page) -> None:
    shown = page.run("""import("./console/shared/tree.js").then(async ({ Tree }) => {
      const answers = [];
      const tree = new Tree(() => new Promise((answer) => answers.push(answer)), () => {}, "");
      const [older, newer] = [tree.refresh(), tree.refresh()];
      answers[1]({ revision: 2, keys: 2, children: [], next: "" });
      await newer;
      answers[0]({ revision: 1, keys: 1, children: [], next: "" });
      await older;
      return tree.keys;
    })""")
    assert shown == 2


def test_a_search_and_the_leases_are_read_again_on_request(page: Page, client: Client) -> None:
    page.click("button", "Leases")
    page.wait_for_text("When a lease ends")
    page.type("needle", "input[type=search]")
    page.press("Enter")
    page.wait_for_text("Found: 0")
    page.wait_for_text("When a lease ends")
    client.put("haystack", "a needle", lease=client.lease(60))
    page.press("Enter")
    page.wait_for_text("Found: 1")
    page.click("button", "Leases")
    page.wait_for_text("haystack", ".detail")
