"""When the leader dies, the console pauses and shows no error."""

from __future__ import annotations

from pathlib import Path

import pytest

from etcray import Client
from tests.addons.console.browser import Browser
from tests.addons.console.served import served_console
from tests.gateway.operations.planning_supervisor import PlanningSupervisor

pytestmark = pytest.mark.slow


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
