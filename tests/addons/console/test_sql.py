"""The SQL tab: writing, running, plotting, saving and cancelling a query."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest

from etcray import Client
from tests.addons.console.browser import Browser, Page
from tests.addons.console.served import served_console
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.endless import ENDLESS

pytestmark = pytest.mark.slow

PREFIX = "/etcray/console/queries/"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    with served_console(tmp_path_factory.mktemp("sql")) as serving:
        Client(serving.address).put("/jobs/17/state", "<i>queued</i>")
        yield serving


@pytest.fixture
def page(browser: Browser, cluster: ServedCluster) -> Iterator[Page]:
    page = browser.open(f"http://{cluster.address}/#/sql")
    yield page
    page.close()
    assert not page.errors


def ask(page: Page, query: str) -> None:
    page.type(query, "textarea")
    page.click("button", "Run")


def test_a_query_is_completed_run_saved_and_loaded_again(page: Page, cluster: ServedCluster) -> None:
    page.wait_for_text("history_of(key)")
    page.type("SELECT value_t", "textarea")
    page.wait_for_text("value_text", ".completion")
    page.press("Tab")
    page.type(" FROM history")
    page.press("Escape")
    page.click("button", "Run")
    page.wait_for_text("<i>queued</i>", ".grid")
    page.click("button", "Save")
    page.type("states", "dialog input")
    page.click("dialog button", "Save")
    page.wait_for_text("states", ".saved")
    saved = Client(cluster.address).get(f"{PREFIX}states")
    assert saved.text == "SELECT value_text FROM history"
    page.go(f"http://{cluster.address}/#/keys")
    page.go(f"http://{cluster.address}/#/sql")
    page.click(".saved button", "states")
    page.wait_for_text("<i>queued</i>", ".grid")


@pytest.mark.long(part="console")
def test_late_completions_are_not_shown(browser: Browser, cluster: ServedCluster) -> None:
    """After the query has run, suggestions would cover it and capture the next Enter."""
    page = browser.open(f"http://{cluster.address}/#/keys")
    page.run(
        "(real => { window.fetch = (...what) => new Promise((done) => setTimeout(done, 1000))"
        ".then(() => real(...what)); })(window.fetch)"
    )
    page.run("location.hash = '#/sql'")
    page.type("SELECT 41 + 1 AS history", "textarea")
    page.click("button", "Run")
    page.wait_for_text("42", ".grid")
    page.wait_for_text("history_of(key)")
    assert page.run("document.querySelector('.completion').hidden")
    page.close()


@pytest.mark.long(part="console")
def test_a_hundred_thousand_rows_are_scrolled_through(page: Page) -> None:
    ask(page, "SELECT range AS number, 'row ' || range AS name, sqrt(range) AS root FROM range(100000)")
    page.wait_for_text("100,000 rows")
    page.wait_for_text("row 3", ".grid")
    page.run("document.querySelector('.grid').scrollTop = 1e9")
    page.wait_for_text("row 99999", ".grid")
    assert page.run("document.querySelectorAll('.grid .row').length") < 100
    page.click("button", "Plot")
    page.wait("document.querySelector('.chart polyline')?.getAttribute('points').length > 1000")


def test_secrets_are_masked_until_the_box_is_checked(page: Page, cluster: ServedCluster) -> None:
    with Client(cluster.address) as kv:
        kv.put("/registry/secrets/shop/db", "hunter2")
    ask(page, "SELECT coalesce(value_text, 'masked') FROM kv WHERE key_text = '/registry/secrets/shop/db'")
    page.wait_for_text("Kubernetes Secrets are masked")
    assert "hunter2" not in page.run("document.body.innerText")
    page.click("input[name=secrets]")
    page.click("button", "Run")
    page.wait_for_text("hunter2", ".grid")


@pytest.mark.long(part="console")
def test_a_slow_query_is_cancelled(page: Page) -> None:
    ask(page, ENDLESS)
    page.click("button", "Cancel")
    page.wait_for_text("Cancelled")
    ask(page, "SELEC 1")
    page.wait_for_text('syntax error at or near "SELEC"')
    ask(page, "SELECT 40 + 2 AS answer")
    page.wait_for_text("42", ".grid")


@pytest.mark.long(part="console")
def test_a_query_that_times_out_is_sent_once(
    page: Page, cluster: ServedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = []
    query = cluster.server.sql.query

    async def with_short_limit(by, request):
        if request.sql == ENDLESS:
            sent.append(request)
            request = msgspec.structs.replace(request, timeout_ms=100)
        return await query(by, request)

    monkeypatch.setattr(cluster.server.sql, "query", with_short_limit)
    page.wait_for_text("history_of(key)")  # a browser repeats a request only on a connection that it has used
    ask(page, ENDLESS)
    page.wait_for_text("simplify it", ".outcome")  # it was interrupted, or on a busy machine killed
    assert len(sent) == 1


@pytest.mark.long(part="console")
def test_a_query_that_a_proxy_gives_up_on_is_not_sent_for_ever(page: Page) -> None:
    page.wait_for_text("history_of(key)")
    page.run("""((real, now) => { window.fetch = async (address, options) => {
        if (!String(address).endsWith("/sql")) return real(address, options);
        const late = now() + 25_000;
        Date.now = () => late;
        return new Response("upstream timed out", { status: 504 });
    }; })(window.fetch, Date.now)""")
    ask(page, "SELECT 1")
    page.wait_for_text("upstream timed out", ".outcome")


@pytest.mark.long(part="console")
def test_a_narrow_window_has_the_tables_below_the_query(page: Page) -> None:
    page.wait_for_text("history_of(key)")
    page.resize(800, 600)
    edge = "document.querySelector('{}').getBoundingClientRect().{}"
    assert page.run(edge.format(".examples", "bottom")) <= page.run(edge.format(".sources", "top"))
