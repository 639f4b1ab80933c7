"""Users: one logs in, sees what his role may see, and stays in until he leaves."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray import Client
from tests.console.browser import Browser
from tests.console.served import served_console

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A cluster with a user who may work with /jobs/."""
    with served_console(tmp_path_factory.mktemp("session")) as cluster:
        with Client(cluster.address) as client:
            for key in ("/jobs/17/state", "/secret/plan"):
                client.put(key, "x")
            auth = client.auth
            for name, password in (("root", "top"), ("ann", "word")):
                auth.add_user(name, password)
            auth.add_role("jobs")
            auth.grant_permission("jobs", "readwrite", "/jobs/", prefix=True)
            auth.grant_role("ann", "jobs")
            auth.grant_role("root", "root")
            auth.enable()
        yield cluster.address


def test_a_user_logs_in_and_sees_what_he_may(browser: Browser, address: str, tmp_path: Path) -> None:
    page = browser.open(f"http://{address}/")
    page.wait_for_text("Log in", "dialog")
    page.type("ann", "input[name=user]")
    page.type("wrong", "input[name=password]")
    page.click("dialog button", "Log in")
    page.wait_for_text("authentication failed", "dialog")
    page.type("word", "input[name=password]")
    page.press("Enter")
    page.wait_for_text("/jobs/", ".tree")
    assert "secret" not in page.text(".tree")
    page.wait_for_text("ann", "#session")
    with Client(address, user="ann", password="word") as client:
        client.put("/jobs/18/state", "new")
    page.wait_for_text("18/", ".tree")
    page.run("location.hash = '#/sql'")
    page.wait_for_text("Saved queries require read permission on /etcray/console/queries/", ".saved")
    page.reload()
    page.wait_for_text("/jobs/", ".tree")
    page.click("button", "Log out")
    page.wait_for_text("Log in", "dialog")
    page.close()


_FRAMED = """new Promise((done) => {
    const frame = document.createElement("iframe");
    frame.src = "/";
    frame.onload = () => done(frame.contentDocument === null ? "refused" : "shown");
    document.body.append(frame);
})"""


def test_no_page_can_put_the_console_into_a_frame(browser: Browser, address: str) -> None:
    """Not even one of the same origin, which could look into the frame if it had something."""
    page = browser.open(f"http://{address}/version")
    assert page.run(_FRAMED) == "refused"
    page.close()
