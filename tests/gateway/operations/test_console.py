"""Cluster: a reader sees who takes part and what happens, and replaces a member."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray import Client
from etcray.protocol.goals import Add, Replace
from etcray.runtime.log_readers import LocalLogs
from etcray.support.event_log import EventLog
from tests.addons.console.browser import Browser, Page
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor


@pytest.fixture
def page(
    browser: Browser, cluster: ServedCluster, supervisor: PlanningSupervisor, tmp_path: Path
) -> Iterator[Page]:
    cluster.server.feed.logs = lambda *_: LocalLogs(tmp_path)
    page = browser.open(f"http://{cluster.address}/#/cluster")
    yield page
    page.close()
    assert not page.errors


@pytest.mark.slow
def test_what_happens_is_seen(page: Page, cluster: ServedCluster, tmp_path: Path) -> None:
    leader = cluster.leader().spec.name
    page.wait(f"[...document.querySelectorAll('tr')].some(tr => /^{leader}\\s+leader/.test(tr.innerText))")
    log = EventLog(tmp_path / "member1.log", "member1")
    log.note("slow_write", why="<b>a slow disk</b>")
    log.write()
    log.close()
    page.wait_for_text("<b>a slow disk</b>", ".events")
    with Client(cluster.address) as client:
        client.put("k", "v")
    page.wait_for_text("put, end to end")


@pytest.mark.slow
def test_a_member_is_replaced_once_the_reader_knows_what_it_means(
    page: Page, cluster: ServedCluster, supervisor: PlanningSupervisor
) -> None:
    old = cluster.spec.members[0]
    page.click(f"button[aria-label='Replace {old.name}']")
    page.wait_for_text("member4 is promoted to a voter: 4 voters, with a quorum of 3.", "dialog")
    assert supervisor.goals == []
    page.click("dialog button", "Replace it")
    page.wait_for_text(f"Replace {old.name}: done.")
    assert supervisor.goals == [Replace(old.id, "member4")]


@pytest.mark.slow
def test_what_cannot_be_is_said_before(page: Page, supervisor: PlanningSupervisor) -> None:
    page.click("button", "Add a member")
    page.type("a b", "dialog input")
    page.press("Tab")
    page.wait_for_text("'a b' is not a valid member name", "dialog")
    page.type("fresh", "dialog input")
    page.press("Tab")
    page.wait_for_text("fresh is added as a learner", "dialog")
    page.click("dialog button", "Add it")
    page.wait_for_text("Add a member: done.")
    assert supervisor.goals == [Add("fresh")]


@pytest.mark.slow
def test_the_button_stays_in_place_while_a_preview_loads(page: Page, supervisor: PlanningSupervisor) -> None:
    """Pressing the button takes the focus from the name, which starts a preview before the click ends."""
    page.click("button", "Add a member")
    page.wait_for_text("is added as a learner", "dialog")
    page.type("fresh", "dialog input")
    before, loading = page.run("""(() => {
        const button = document.querySelector("dialog button.primary");
        const top = button.getBoundingClientRect().top;
        button.focus();
        const isLoading = document.querySelector("dialog").innerText.includes("Planning");
        return [top, isLoading && button.getBoundingClientRect().top];
    })()""")
    assert before == loading
