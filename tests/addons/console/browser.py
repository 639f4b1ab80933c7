"""Debian's headless Chromium, driven by Playwright."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from tests.waiting import wait_for

if TYPE_CHECKING:
    from playwright import sync_api

NAMES: Final = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
SECONDS_MAX: Final = 15.0
CLICKS_MAX: Final = 10
_EXPECT_CLICK: Final = """selector => {
  window.isClickMissing = true;
  const note = (event) => { window.isClickMissing &&= !event.target.closest(selector); };
  addEventListener("click", note, { capture: true, once: true });
}"""


def find_browser() -> str | None:
    return next((found for name in NAMES if (found := shutil.which(name))), None)


@contextmanager
def launched(program: str) -> Iterator[Browser]:
    """Playwright runs an event loop in this thread, so `asyncio.run` fails there until the block ends."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=program) as chromium:
        yield Browser(chromium)


class Browser:
    def __init__(self, chromium: sync_api.Browser) -> None:
        self._chromium = chromium

    def open(self, address: str, time_zone: str | None = None) -> Page:
        """A tab with empty storage. It accepts the certificates of the tests' own CAs."""
        tab = self._chromium.new_page(
            viewport={"width": 1400, "height": 900}, ignore_https_errors=True, timezone_id=time_zone
        )
        return Page(tab, address)


class Page:
    """One tab. Selectors are CSS."""

    def __init__(self, tab: sync_api.Page, address: str) -> None:
        self.address = address
        self.errors: list[str] = []
        """Uncaught exceptions, and violations of the page's security policy."""
        self._tab = tab
        tab.on("pageerror", lambda error: self.errors.append(error.stack or error.message))
        devtools = tab.context.new_cdp_session(tab)
        devtools.on("Log.entryAdded", self._on_log)
        devtools.send("Log.enable")
        self.close, self.go, self.press = tab.close, tab.goto, tab.keyboard.press
        self.go(address)

    def _on_log(self, event: Any) -> None:
        if event["entry"]["source"] in ("security", "violation", "javascript"):
            self.errors.append(event["entry"]["text"])

    def reload(self) -> None:
        self.go("about:blank")
        self.go(self.address)

    def run(self, script: str) -> Any:
        """The awaited value of an expression."""
        return self._tab.evaluate(script)

    def wait(self, condition: str, seconds: float = SECONDS_MAX) -> Any:
        """The value of an expression once it is true, in this document or in one that replaces it.

        Playwright's own `wait_for_function` uses `eval`, which the console's security policy forbids."""

        def describe() -> str:
            return (
                f"{condition}; errors: {self.errors}; {self._try('document.body?.innerText.slice(0, 2000)')}"
            )

        return wait_for(lambda: self._try(condition), describe, seconds)

    def _try(self, script: str) -> Any:
        from playwright.sync_api import Error

        try:
            return self.run(script)
        except Error as error:
            if "Execution context was destroyed" not in error.message:
                raise
            return None

    def wait_for_text(self, text: str, selector: str = "body", seconds: float = SECONDS_MAX) -> None:
        place = f"document.querySelector({json.dumps(selector)})"
        self.wait(f"({place}?.innerText ?? '').includes({json.dumps(text)})", seconds)

    def text(self, selector: str) -> str:
        return self._tab.locator(selector).first.inner_text()

    def click(self, selector: str, text: str = "") -> None:
        """Click the first visible match with this text; again if it was replaced during the click."""
        pattern = re.compile(re.escape(text))
        target = self._tab.locator(selector).filter(has_text=pattern, visible=True).first
        for _ in range(CLICKS_MAX):
            self._tab.evaluate(_EXPECT_CLICK, selector)
            target.click()
            if not self._try("window.isClickMissing"):
                return
        raise AssertionError(f"{CLICKS_MAX} clicks have missed {selector} {text!r}")

    def type(self, text: str, selector: str = "") -> None:
        """Replace a field's content, or without a selector insert the text at the cursor."""
        if selector:
            self._tab.locator(selector).first.evaluate("one => { one.focus(); one.select?.(); }")
        self._tab.keyboard.insert_text(text)

    def type_keys(self, text: str) -> None:
        """Press one key for each character, at the cursor."""
        self._tab.keyboard.type(text, delay=5)

    def click_again(self, selector: str) -> None:
        """The second click of a double click, as soon as the target is enabled."""
        self._tab.locator(selector).last.click(trial=True)
        self._tab.locator(selector).last.hover()
        self._tab.mouse.down(click_count=2)
        self._tab.mouse.up(click_count=2)

    def drag(self, selector: str, start: float, end: float) -> None:
        """Drag between two fractions of an element's width."""
        box, mouse = self._tab.locator(selector).first.bounding_box(), self._tab.mouse
        for fraction, press in ((start, mouse.down), (end, mouse.up)):
            mouse.move(box["x"] + box["width"] * fraction, box["y"] + box["height"] / 2)
            press()

    def resize(self, width: int, height: int) -> None:
        self._tab.set_viewport_size({"width": width, "height": height})

    def choose_files(self, selector: str, *paths: Path) -> None:
        self._tab.locator(selector).first.set_input_files(paths)
