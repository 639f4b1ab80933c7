"""The waiting that the tests of the console rely on."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import Error

from tests.addons.console.browser import Browser

pytestmark = pytest.mark.slow


def test_a_wait_goes_on_in_the_next_document(browser: Browser, tmp_path: Path) -> None:
    file = tmp_path / "page.html"
    file.write_text("<title>second</title>")
    page = browser.open(file.as_uri())
    page.run("window.first = true")
    assert page.wait("window.first ? new Promise(() => location.reload()) : document.title") == "second"
    page.close()


def test_a_wait_ends_with_a_script_that_fails(browser: Browser) -> None:
    page = browser.open("about:blank")
    with pytest.raises(Error, match="ReferenceError"):
        page.wait("unknown")
    page.close()
