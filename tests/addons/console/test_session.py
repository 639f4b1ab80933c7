"""Logging in to the console, seeing only permitted keys, and logging out."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcray import Client
from etcray.protocol.spec import ClientTls
from tests.addons.console.browser import Browser
from tests.addons.console.served import served_console
from tests.gateway.serving import ServingGateway
from tests.gateway.tls.authority import Authority

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A cluster with a user who may work with /jobs/."""
    with served_console(tmp_path_factory.mktemp("session")) as cluster:
        with Client(cluster.address) as client:
            for key in ("/jobs/17/state", "/secret/plan", "/jobs/17/state2"):
                client.put(key, "x")
            auth = client.auth
            for name, password in (("root", "top"), ("ann", "word"), ("bob", "word"), ("eve", "word")):
                auth.add_user(name, password)
            auth.add_role("jobs")
            auth.grant_permission("jobs", "readwrite", "/jobs/", prefix=True)
            auth.grant_role("ann", "jobs")
            auth.add_role("reader")
            auth.grant_permission("reader", "read", "/jobs/", prefix=True)
            auth.add_role("one")
            auth.grant_permission("one", "write", "/jobs/17/state")
            for name, role in (("bob", "reader"), ("eve", "reader"), ("eve", "one")):
                auth.grant_role(name, role)
            auth.grant_role("root", "root")
            auth.enable()
        yield cluster.address


def test_a_user_logs_in_and_sees_only_permitted_keys(browser: Browser, address: str, tmp_path: Path) -> None:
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
    page.wait_for_text("stays valid", "dialog")
    page.click("dialog button", "Log out")
    page.wait_for_text("Log in", "dialog")
    page.close()


@pytest.mark.long(part="console")
@pytest.mark.parametrize(
    ("user", "password", "writable"),
    [("bob", "word", ()), ("eve", "word", ("",)), ("ann", "word", ("", "2")), ("root", "top", ("", "2"))],
)
def test_only_what_a_user_may_write_can_be_edited(browser, address, user, password, writable) -> None:
    page = browser.open(f"http://{address}/")
    page.wait_for_text("Log in", "dialog")
    page.type(user, "input[name=user]")
    page.type(password, "input[name=password]")
    page.press("Enter")
    page.wait_for_text(user, "#session")
    for end in ("", "2"):
        page.go(f"http://{address}/#/keys?key=/jobs/17/state{end}")
        page.wait_for_text("Copy", ".detail")
        buttons = page.text(".detail .buttons")
        assert ("Edit" in buttons, "Delete" in buttons) == (end in writable, end in writable)
        if writable:
            page.wait_for_text("New key")
        else:
            assert "New key" not in page.text("body")
        page.click("a", "1 version")
        page.wait_for_text("created", ".versions")
        assert ("Restore" in page.text(".versions")) == (end in writable)
    page.close()


def test_a_user_with_a_certificate_is_offered_what_the_members_permit(browser, tmp_path: Path) -> None:
    """The browser has no certificate; the page's calls get a user's token in its place."""
    authority = Authority(tmp_path)
    server = authority.issue("server")
    with (
        ServingGateway(tls=ClientTls(cert_file=server.cert, key_file=server.key)) as gateway,
        Client(f"https://{gateway.address}", ca=str(authority.cert)) as client,
    ):
        for name in ("root", "ann"):
            client.auth.add_user(name, "word")
        client.auth.add_role("a")
        client.auth.grant_permission("a", "readwrite", "/a")
        client.auth.grant_role("ann", "a")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        page = browser.open(f"https://{gateway.address}/version")
        assert page.run(_PROBED) == [True, False, None]
        page.close()


_PROBED = """(async () => {
    const body = '{"name": "ann", "password": "word"}';
    const login = await fetch("/v3/auth/authenticate", { method: "POST", body });
    const headers = { authorization: (await login.json()).token }, plain = fetch;
    window.fetch = (address, options) => plain(address, { ...options, headers });
    const { mayWrite } = await import("/console/shared/permissions.js");
    const answers = [await mayWrite(btoa("/a")), await mayWrite(btoa("/b"))];
    const read = await fetch("/v3/kv/range", { method: "POST", body: JSON.stringify({ key: btoa("/a") }) });
    return [...answers, (await read.json()).kvs ?? null];
})()"""

_FRAMED = """new Promise((done) => {
    const frame = document.createElement("iframe");
    frame.src = "/";
    frame.onload = () => done(frame.contentDocument === null ? "refused" : "shown");
    document.body.append(frame);
})"""


def test_no_page_can_put_the_console_into_a_frame(browser: Browser, address: str) -> None:
    """The framing page has the same origin, so the test can look into the frame."""
    page = browser.open(f"http://{address}/version")
    assert page.run(_FRAMED) == "refused"
    page.close()
