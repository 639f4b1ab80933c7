"""What the console shows is current and complete, or it says that it is not. The browser is west of UTC."""

from __future__ import annotations

import json
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

from etcray import Client
from etcray.client import Put
from tests.addons.console.browser import Browser, Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor

pytestmark = pytest.mark.long(part="console")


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


@contextmanager
def relay(address: str) -> Iterator[tuple[str, threading.Event]]:
    """Another address of the gateway. While the event is clear, connections stay open and nothing passes."""
    host, port = address.rsplit(":", 1)
    running = threading.Event()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection((host, int(port))) as gateway:
                peers = {gateway: self.request, self.request: gateway}
                while True:
                    source = select.select(list(peers), [], [])[0][0]
                    running.wait()
                    if not (data := source.recv(65536)):
                        return
                    peers[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        running.set()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}/", running
        finally:
            running.set()
            server.shutdown()


def test_the_state_is_unknown_while_the_gateway_is_frozen(
    page: Page, browser: Browser, cluster: ServedCluster, client: Client
) -> None:
    cluster.server.feed.supervisor = PlanningSupervisor(cluster)
    client.put("leased", "x", lease=client.lease(600))
    with relay(cluster.address) as (address, running):
        members = browser.open(f"{address}#/cluster")
        page.go(f"{address}#/keys?key=leased")
        page.wait_for_text("left of 10 min")
        members.wait_for_text("serving")
        running.clear()
        page.wait_for_text("this page may be out of date", "#trouble")
        page.wait_for_text("time left unknown")
        members.wait_for_text("state unknown", "h1")
        assert "serving" not in members.text("#place")
        running.set()
        members.wait_for_text("serving")
        page.wait_for_text("left of 10 min")
        page.wait("document.querySelector('#trouble').hidden")
        members.close()
        assert not members.errors


def test_the_state_is_unknown_once_the_status_stream_ends(page: Page, cluster: ServedCluster) -> None:
    cluster.server.feed.supervisor = PlanningSupervisor(cluster)
    page.run("""(real => {
      window.down = new AbortController();
      window.fetch = (address, how) => real(address, { ...how, signal: down.signal });
      location.hash = "#/cluster";
    })(window.fetch)""")
    page.wait_for_text("serving")
    page.run("down.abort()")
    page.wait_for_text("state unknown", "h1", seconds=5)
    assert "serving" not in page.text("#place")


def test_long_binary_values_are_compared_where_they_differ(page: Page, client: Client) -> None:
    value = bytearray(b"\xff" * 200_000)
    client.put("binary", bytes(value))
    value[90_000] = value[190_000] = 0x41
    client.put("binary", bytes(value))
    page.go(f"{page.address}#/time?key=binary")
    page.wait_for_text(f"{90_000:06x}  41 ff", ".difference")
    page.wait_for_text(f"{190_000:06x}  41 ff", ".difference")


def test_json_that_differs_in_spaces_differs(page: Page, client: Client) -> None:
    for value in ('{"a":1}', '{"a":1}', '{"a": 1}'):
        client.put("spaces", value)
    page.go(f"{page.address}#/time?key=spaces")
    page.wait_for_text('{"a": 1}', ".difference .new")
    notes = texts(page, ".versions .begin .quiet")
    assert notes[:2] == ["only the JSON formatting changed", "the same value again"]


def plot(page: Page, query: str) -> None:
    page.go(f"{page.address}#/sql")
    page.type(query, "textarea")
    page.click("button", "Run")
    page.click("button", "Plot")


@pytest.mark.parametrize("column", ["day::DATE", "day::DATE, 7", "day, 7"])
def test_a_plot_has_the_dates_of_the_grid(page: Page, column: str) -> None:
    """Daylight saving time ends on 1 November."""
    plot(page, f"SELECT {column} FROM range(DATE '2026-10-29', DATE '2026-11-05', INTERVAL 1 DAY) days(day)")
    page.wait("document.querySelector('.chart polyline')")
    days = [text for text in texts(page, ".chart text") if text.startswith("2026")]
    assert days == [f"2026-10-{day}" for day in (29, 30, 31)] + [f"2026-11-0{day}" for day in (1, 2, 3, 4)]
    page.click(".chart .drawing")
    page.wait_for_text("2026-11-01", ".readout")


def test_negative_bars_point_left_and_null_has_none(page: Page) -> None:
    plot(page, "FROM (VALUES ('down', -10), ('none', NULL), ('up', 10), ('zero', 0)) bars(name, value)")
    page.wait_for_text("NULL", ".bars")
    assert texts(page, ".bars li") == ["up10", "zero0", "down-10", "noneNULL"]
    bars = page.run("[...document.querySelectorAll('.bar')].map((it) => it.getBoundingClientRect().toJSON())")
    up, zero, down = bars
    assert down["right"] == pytest.approx(up["left"], abs=1) == zero["left"]
    assert down["width"] == pytest.approx(up["width"], abs=1)


def test_all_changes_of_a_large_revision_are_reached(page: Page, client: Client) -> None:
    keys = [f"many/{number:03}" for number in range(600)]
    for start in range(0, 600, 100):
        client.txn().then(*(Put(key, "x") for key in keys[start : start + 100])).commit()
    client.delete("many/", prefix=True)
    page.go(f"{page.address}#/time?prefix=many/")
    page.wait_for_text("Not shown: 700 changes")
    seen = texts(page, ".changes a")
    for summary in ("Not shown: 200 changes", "200 changes, oldest first"):
        page.click("button", "Earlier changes")
        page.wait_for_text(summary, ".summary")
        seen = texts(page, ".changes a") + seen
    assert seen == keys * 2


def test_older_versions_stay_when_one_is_chosen(page: Page, client: Client) -> None:
    first, *_ = [client.put("busy", f"value {number}.").revision for number in range(105)]
    page.go(f"{page.address}#/time?key=busy")
    page.click("button", "Older ones")
    radio = f"[aria-label='revision {first} as the old one']"
    page.click(radio)
    page.wait_for_text("value 0.", ".difference")
    assert len(texts(page, ".versions tbody tr")) == 105
    assert page.run(f"document.querySelector({json.dumps(radio)}).checked")
    assert page.run("document.querySelector('.version-list').scrollTop") > 0


@pytest.mark.parametrize("name", ["since", "at"])
def test_a_time_that_is_invalid_is_explained_and_can_be_left(page: Page, client: Client, name: str) -> None:
    client.put(f"invalid/{name}", "x")
    page.go(f"{page.address}#/time?prefix=invalid/&{name}=yesterday")
    page.wait_for_text("“yesterday” is not a revision or a time")
    page.click("button", "All")
    page.wait_for_text(f"invalid/{name}", ".changes")
    assert "yesterday" not in page.text("#place")
    client.put(f"invalid/{name}/later", "x")
    page.wait_for_text(f"invalid/{name}/later", ".changes")
