"""Time: the tree as it was, the versions of a key, and what changed between two moments."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from etcray import Client
from tests.console.browser import Page
from tests.metrics.served_cluster import ServedCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def revisions(cluster: ServedCluster) -> Iterator[list[int]]:
    """Of three writes to one key, each with another key beside it."""
    with Client(cluster.address) as client:
        made = []
        for state in ("queued", "running", "done"):
            made.append(client.put("/jobs/17/state", f'{{"state": "{state}"}}').revision)
            client.put(f"/log/{state}", "x")
        client.put(b"/jobs/\xff/raw", b"\xff")
        yield made


def test_the_tree_is_shown_as_it_was(page: Page, revisions: list[int]) -> None:
    page.go(f"{page.address}#/time?prefix=/log/&at={revisions[1] + 1}")
    page.wait_for_text("log/", ".tree")
    page.click("[role=treeitem]", "log/")
    page.wait_for_text("running", ".tree")
    assert "done" not in page.text(".tree")
    page.type(str(revisions[0] + 1), ".moment input[type=number]")
    page.press("Enter")
    page.wait("!document.querySelector('.tree').innerText.includes('running')")
    assert "queued" in page.text(".tree")
    page.click("button", "Now")
    page.wait_for_text("done", ".tree")


@pytest.mark.parametrize(("kind", "begun"), [("number", "3"), ("datetime-local", "2020-01-02T03:04:05")])
def test_what_is_being_typed_stays_while_the_store_is_written(
    page: Page, cluster: ServedCluster, revisions: list[int], kind: str, begun: str
) -> None:
    field = f"document.querySelector('.moment input[type={kind}]')"
    page.go(f"{page.address}#/time")
    page.wait_for_text("log/", ".tree")
    page.wait("document.querySelector('.moment input[type=datetime-local]').value")
    page.run(f"{field}.focus(); {field}.value = '{begun}'")
    with Client(cluster.address) as client:
        for key in (f"/{kind}/first", f"/{kind}/second"):
            revision = client.put(key, "x").revision
            page.wait_for_text(key, ".detail")
    assert page.run(f"{field}.value") == begun
    page.run(f"{field}.dispatchEvent(new Event('blur')); {field}.blur()")
    page.wait(f"{field}.value !== '{begun}'")
    assert page.run("document.querySelector('.moment input[type=number]').value") == str(revision)


def test_two_versions_are_side_by_side_and_one_comes_back(
    page: Page, cluster: ServedCluster, revisions: list[int]
) -> None:
    page.go(f"{page.address}#/time?key=/jobs/17/state")
    page.wait_for_text("done", ".difference .new")
    assert "running" in page.text(".difference .old")
    page.click(f"input[name=old][aria-label^='revision {revisions[0]} ']")
    page.wait_for_text("queued", ".difference .old")
    page.run("[...document.querySelectorAll('.versions button')].at(-1).click()")
    page.wait_for_text("queued", "dialog .difference .new")
    page.click("dialog button", "Save")
    page.wait_for_text("version 4", ".versions")
    with Client(cluster.address) as client:
        assert client.get("/jobs/17/state").text == '{"state": "queued"}'


def test_what_changed_between_two_moments(page: Page, revisions: list[int]) -> None:
    page.go(f"{page.address}#/time?since={revisions[1]}&at={revisions[2]}")
    page.wait_for_text("between revision")
    assert page.text(".detail table").split() == [
        *("Change", "Key", "Before", "After"),
        *("changed", "/jobs/17/state", "20", "B", "17", "B"),
        *("added", "/log/running", "1", "B"),
    ]


def test_names_that_are_no_text_are_in_the_tree(page: Page, revisions: list[int]) -> None:
    page.go(f"{page.address}#/time?prefix=/jobs/")
    page.click("[role=treeitem]", "jobs/")
    page.click("[role=treeitem]", "\\xff/")
    page.wait_for_text("raw", ".tree")
