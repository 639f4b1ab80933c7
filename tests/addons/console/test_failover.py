"""When the leader dies, the console pauses and shows no error."""

from __future__ import annotations

import threading
from functools import partial
from pathlib import Path

import pytest

from etcray import Client
from tests.addons.console.browser import SECONDS_MAX, Browser
from tests.addons.console.served import served_console
from tests.gateway.metrics.served_cluster import ServedCluster
from tests.gateway.operations.planning_supervisor import PlanningSupervisor

pytestmark = pytest.mark.long(part="console")


def test_the_console_keeps_working_when_the_leader_dies(browser: Browser, tmp_path: Path) -> None:
    with served_console(tmp_path, nodes=3) as cluster, Client(cluster.address) as client:
        client.put("/jobs/17/state", "queued")
        keys = browser.open(f"http://{cluster.address}/#/keys?key=/jobs/17/state")
        past = browser.open(f"http://{cluster.address}/#/time?key=/jobs/17/state")
        cluster.server.feed.supervisor = PlanningSupervisor(cluster)
        members = browser.open(f"http://{cluster.address}/#/cluster")
        questions = browser.open(f"http://{cluster.address}/#/sql")
        keys.wait_for_text("queued", "pre")
        past.wait_for_text("created", ".versions")
        keys.click("button", "Edit")
        keys.type("running", "dialog textarea")
        keys.click("dialog button", "Compare")
        old = cluster.leader().spec
        members.wait_for_text(old.name, ".facts")
        cluster.stop(old.id)
        keys.click("dialog button", "Save")
        keys.wait_for_text("running", "pre.value")
        past.wait_for_text("version 2", ".versions")
        client.put("/jobs/17/state", "done")
        keys.wait_for_text("done", "pre.value")
        questions.type("SELECT value_text FROM history ORDER BY mod_revision", "textarea")
        questions.click("button", "Run")
        questions.wait_for_text("done", ".grid")
        members.wait_for_text(cluster.leader().spec.name, ".facts")
        for page in (keys, past, members, questions):
            assert not page.errors
            assert page.run("document.querySelectorAll('.notice.bad').length") == 0
            page.close()


def test_a_save_takes_effect_once_when_the_leader_dies_during_it(
    browser: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    arrived, released = threading.Event(), threading.Event()

    def hold(append, *arguments):
        arrived.set()
        released.wait(SECONDS_MAX)
        append(*arguments)

    with ServedCluster(tmp_path) as cluster, Client(cluster.address) as client:
        client.put("/state", "queued")
        page = browser.open(f"http://{cluster.address}/#/keys?key=/state")
        page.click("button", "Edit")
        page.type("running", "dialog textarea")
        page.click("dialog button", "Compare")
        page.wait_for_text("running", "dialog .difference")
        old = cluster.leader().spec.id
        for member in cluster.followers():
            log = cluster.board.members[member]._require_open().storage.log
            monkeypatch.setattr(log, "append", partial(hold, log.append))
        page.click("dialog button", "Save")
        assert arrived.wait(SECONDS_MAX)  # a follower has the write, and nobody has committed it
        cluster.stop(old)
        released.set()
        said = page.wait("document.querySelector('#messages .notice, dialog .notice.bad')?.innerText", 30)
        if said != "Saved.":
            assert "may have been written" in said
            page.click("dialog button", "Save")
        page.wait_for_text("Saved.", "#messages")
        page.wait_for_text("2 versions")
        assert (page.text("pre.value"), client.get("/state").version) == ("running", 2)
        assert not page.errors
        page.close()
