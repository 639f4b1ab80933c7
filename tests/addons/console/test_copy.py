"""The console of a read-only copy, on the history of an incident."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from etcray import Client
from etcray.protocol.history import SourceStatus
from tests.addons.console.browser import Page
from tests.addons.console.test_time import rows_of
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.history.test_change_log import INCIDENT

pytestmark = pytest.mark.long(part="console")


@pytest.fixture(scope="module", autouse=True)
def _copy(cluster: ServedCluster) -> Iterator[None]:
    with Client(cluster.address) as client:
        for change in INCIDENT:
            ((key, value),) = change.items()
            client.delete(key) if value is None else client.put(key, value)
    cluster.server.dispatcher.is_read_only = True
    status = SourceStatus(
        endpoints="old1:2379", state="retrying", revision=15, lag_revisions=3, lag_seconds=90, is_late=True
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster.server.sql.channel._service, "_source_status", lambda: status)
        yield


def test_a_copy_shows_its_source_and_offers_no_writes(page: Page) -> None:
    page.wait_for_text("Read-only copy of old1:2379, 1 min 30 s behind, 3 revisions; retrying", "header")
    for view, text in (
        ("keys?key=/jobs/17", "read-only"),
        ("time?key=/jobs/17", "version 2"),
        ("sql", "Run"),
    ):
        page.go(f"{page.address}#/{view}")
        page.wait_for_text(text, "main")
        buttons = page.run(
            "[...document.querySelectorAll('button')].filter((b) => b.offsetParent).map((b) => b.innerText)"
        )
        assert not {"Edit", "Delete", "Restore", "New key", "Save"} & set(buttons)


def test_filters_are_in_a_link_that_shows_the_same_changes(page: Page) -> None:
    page.go(f"{page.address}#/time?since=5")
    page.wait_for_text("Events (1 hidden)")
    page.click(".changes button", "shop")
    page.wait_for_text("5 changes,")
    page.type("helm,kube-controller-manager", "input[name=manager]")
    page.press("Enter")
    page.wait_for_text("1 change, oldest first. Not shown: 2 changes whose manager is unknown")
    page.click("input[name=status]")
    page.wait_for_text("2 changes,")
    page.wait_for_text("web revision 8")
    shown = rows_of(page)
    assert shown[0] == "changed Deployment shop/web kube-controller-manager status.readyReplicas: 2 → 0"
    page.run("navigator.clipboard.writeText = async (text) => { window.link = text; }; 0")
    page.click("button", "Copy link")
    link = page.wait("window.link")
    assert "at=15" in link
    page.go("about:blank")
    page.go(link)
    page.wait_for_text("2 changes,")
    assert rows_of(page) == shown


def test_a_filter_that_is_being_typed_outlasts_the_answer_for_another_range(page: Page) -> None:
    page.go("about:blank")
    page.go(f"{page.address}#/time")
    page.wait_for_text("oldest first")
    assert page.text(".change-log h2") == "All keys"
    page.type("shop", "input[name=namespace]")
    page.run("location.hash = '#/time?since=5&prefix=/registry/'")
    page.wait_for_text("/registry/", ".change-log h2")
    typed = "document.querySelector('input[name=namespace]').value"
    assert page.run(typed) == "shop"
    page.press("Enter")
    page.wait_for_text("5 changes,")
    page.run("history.back()")
    page.wait(f"{typed} === ''")


def test_a_slider_stands_where_the_marked_bars_end(page: Page) -> None:
    page.go(f"{page.address}#/time")
    page.wait_for_text("oldest first")
    for name, border in (("at", 120), ("since", 30)):
        slider = f"document.querySelector('.moment.{name} input[type=range]')"
        page.run(f"{slider}.value = {border}; {slider}.dispatchEvent(new Event('change'))")
    page.wait("!document.querySelector('.write-bars > :first-child').matches('.in')")
    measure = """(() => {
      const bars = [...document.querySelectorAll(".write-bars .in")].map((it) => it.getBoundingClientRect());
      const thumbs = [...document.querySelectorAll("input[type=range]")].map((one) => {
        const { left, width } = one.getBoundingClientRect();
        return left + 8 + ((width - 16) * one.value) / one.max;
      });
      return [bars[0].left - thumbs[0], bars.at(-1).right - thumbs[1]];
    })()"""
    assert page.run(measure) == pytest.approx([0, 0], abs=1.5)


def test_a_bad_request_to_decode_is_refused(page: Page) -> None:
    post = "fetch('/kubernetes/decode', {{ method: 'POST', body: {} }}).then((one) => one.status)"
    bodies = ('{"value": "azhzAA=="}', '{"value": 1}', '{"value": "", "revision": -1}', "")
    assert [page.run(post.format(json.dumps(body))) for body in bodies] == [200, 400, 400, 400]


def test_a_recent_range_is_one_click_and_a_drag_zooms(page: Page) -> None:
    ends = "[...document.querySelectorAll('.writes time')].map((one) => Date.parse(one.dateTime))"
    minutes = f"Math.round({ends}.reduce((first, last) => last - first, 0) / 60000)"
    page.go(f"{page.address}#/time?since=14")
    page.wait_for_text("1 change,")
    page.click("button", "Last hour")
    page.wait_for_text("11 changes,")
    assert page.run(minutes) == 60
    page.drag(".write-bars", 0.498, 0.202)
    page.wait_for_text("No changes.")
    assert page.run(minutes) == 18


def test_filters_suggest_names_and_report_unknown_ones(page: Page) -> None:
    page.go(f"{page.address}#/time?manager=hlem")
    page.wait_for_text("the history has no manager 'hlem'; the nearest: helm")
    page.type("shop,!b", "input[name=namespace]")
    options = "[...document.querySelector('input[name=namespace]').list.options].map((one) => one.value)"
    page.wait(f"{options}.join(' ') === 'shop,!billing shop,!shop'")


def test_a_narrow_window_begins_with_the_changes(page: Page) -> None:
    page.resize(400, 800)
    page.go(f"{page.address}#/time")
    page.wait_for_text("spec.replicas", "main")
    page.click("button", "Choose a key")
    page.click("[role=treeitem]", "jobs/")
    page.click("button", "back to the changes")
    page.wait_for_text("2 changes,", "main")


def test_an_object_opens_on_the_clicked_change_and_leads_back_to_the_same_list(page: Page) -> None:
    page.go(start := f"{page.address}#/time?since=8&kind=Deployment%2CConfigMap")
    page.wait_for_text("4 changes,")
    shown = rows_of(page)
    page.click(".changes a", "web")
    page.wait_for_text('{"name":"DEBUG","value":"1"}', ".chosen-change")
    assert "Status (1 hidden)" in page.text(".detail")
    assert "readyReplicas" not in page.text(".versions")
    page.click("input[name=status]")
    page.wait_for_text("readyReplicas", ".versions")
    page.click(".detail button", "back to the changes")
    page.wait_for_text("4 changes,")
    assert (page.run("location.href"), rows_of(page)) == (start, shown)
