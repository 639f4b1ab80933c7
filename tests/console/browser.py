"""A headless Chromium, driven by its DevTools protocol through a pipe: JSON messages, each with a zero byte
behind it."""

from __future__ import annotations

import base64
import json
import os
import select
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

NAMES: Final = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
SECONDS_MAX: Final = 15.0
"""For whatever a test waits for."""
CLICKS_MAX: Final = 10
_AIM: Final = """(one, selector) => {
  if (!one) return null;
  window.isClickMissing = true;
  const note = (event) => { window.isClickMissing &&= !event.target.closest(selector); };
  addEventListener("click", note, { capture: true, once: true });
  one.scrollIntoView({ block: "nearest" });
  const box = one.getBoundingClientRect();
  return [box.x + box.width / 2, box.y + box.height / 2];
}"""
_FLAGS: Final = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
)
_KEYS: Final = {
    "Enter": 13,
    "Escape": 27,
    "ArrowUp": 38,
    "ArrowDown": 40,
    "ArrowLeft": 37,
    "ArrowRight": 39,
    "Tab": 9,
}
_REPLACED: Final = (
    "Inspected target navigated or closed",
    "Execution context was destroyed.",
    "Cannot find default execution context",
)


def find_browser() -> str | None:
    """None if this machine has no Chromium."""
    return next((found for name in NAMES if (found := shutil.which(name))), None)


class PageError(AssertionError):
    """A script of the page failed, or what a test waits for did not come."""


class PageReplacedError(PageError):
    """The tab loaded another document before it answered."""


class Browser:
    """A context manager. One tab for each `open`."""

    def __init__(self) -> None:
        self._profile = tempfile.TemporaryDirectory(prefix="etcray-browser-", ignore_cleanup_errors=True)
        from_us, self._to_browser = os.pipe()
        self._from_browser, to_us = os.pipe()
        program = find_browser()
        assert program is not None, "install Debian's chromium-headless-shell"
        flags = [*_FLAGS, f"--user-data-dir={self._profile.name}"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")  # Chromium refuses to start as root with it
        redirection = f'exec "$@" 3<&{from_us} 4>&{to_us}'
        self._process = subprocess.Popen(
            ["bash", "-c", redirection, "bash", program, *flags],
            pass_fds=(from_us, to_us),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(from_us)
        os.close(to_us)
        self._number = 0
        self._buffer = b""
        self.pages: dict[str, Page] = {}
        """By session."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        os.close(self._to_browser)
        self._process.terminate()
        self._process.wait(SECONDS_MAX)
        os.close(self._from_browser)
        self._profile.cleanup()

    def open(self, address: str, width: int = 1400, height: int = 900) -> Page:
        """A tab with storage of its own, as a new reader has it."""
        context = self.send("Target.createBrowserContext")["browserContextId"]
        target = self.send("Target.createTarget", url="about:blank", browserContextId=context)["targetId"]
        session = self.send("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self.pages[session] = Page(self, session, target, address)
        page.send("Runtime.enable")
        page.send("Page.enable")
        page.send("Log.enable")
        page.resize(width, height)
        page.go(address)
        return page

    def send(self, method: str, session: str | None = None, **parameters: Any) -> Any:
        """One command, and its result."""
        self._number += 1
        number = self._number
        message: dict[str, Any] = {"id": number, "method": method, "params": parameters}
        if session is not None:
            message["sessionId"] = session
        os.write(self._to_browser, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._receive()
            if answer.get("id") == number:
                if "error" in answer:
                    reason = answer["error"]["message"]
                    kind = PageReplacedError if reason in _REPLACED else PageError
                    raise kind(f"{method}: {reason}")
                return answer["result"]
            if (page := self.pages.get(answer.get("sessionId", ""))) is not None:
                page.hear(answer["method"], answer["params"])

    def _receive(self) -> Any:
        while b"\0" not in self._buffer:
            ready, _, _ = select.select([self._from_browser], [], [], SECONDS_MAX)
            data = os.read(self._from_browser, 1 << 20) if ready else b""
            if not data:
                raise PageError("the browser does not answer")
            self._buffer += data
        message, _, self._buffer = self._buffer.partition(b"\0")
        return json.loads(message)


class Page:
    """One tab. Selectors are those of CSS."""

    def __init__(self, browser: Browser, session: str, target: str, address: str) -> None:
        self._browser = browser
        self._session = session
        self._target = target
        self.address = address
        """Where it began."""
        self.errors: list[str] = []
        """Of its scripts, and what its security policy forbade."""

    def send(self, method: str, **parameters: Any) -> Any:
        return self._browser.send(method, self._session, **parameters)

    def hear(self, event: str, parameters: Any) -> None:
        if event == "Runtime.exceptionThrown":
            details = parameters["exceptionDetails"]
            self.errors.append(details.get("exception", {}).get("description", details["text"]))
        elif event == "Log.entryAdded" and parameters["entry"]["source"] in (
            "security",
            "violation",
            "javascript",
        ):
            self.errors.append(parameters["entry"]["text"])

    def close(self) -> None:
        self._browser.send("Target.closeTarget", targetId=self._target)

    def go(self, address: str) -> None:
        self.send("Page.navigate", url=address)
        self.wait("document.readyState === 'complete'")

    def reload(self) -> None:
        self.go("about:blank")
        self.go(self.address)

    def resize(self, width: int, height: int) -> None:
        self.send(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )

    def prefer(self, scheme: str) -> None:
        """`dark` or `light`."""
        self.send("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def run(self, script: str) -> Any:
        """The value of an expression, awaited."""
        answer = self.send(
            "Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True, userGesture=True
        )
        if "exceptionDetails" in answer:
            raise PageError(answer["exceptionDetails"]["exception"].get("description", script))
        return answer["result"].get("value")

    def wait(self, condition: str, seconds: float = SECONDS_MAX) -> Any:
        """The value of an expression as soon as it is true, in this document or in one that follows it."""
        until = time.monotonic() + seconds
        while not (value := self._look(condition)):
            if time.monotonic() > until:
                shown = self._look("document.body?.innerText.slice(0, 2000)")
                raise PageError(f"waited for {condition}; the page says {self.errors}: {shown}")
            time.sleep(0.02)
        return value

    def _look(self, script: str) -> Any:
        try:
            return self.run(script)
        except PageReplacedError:
            return None

    def wait_for_text(self, text: str, selector: str = "body", seconds: float = SECONDS_MAX) -> None:
        place = f"document.querySelector({json.dumps(selector)})"
        self.wait(f"({place}?.innerText ?? '').includes({json.dumps(text)})", seconds)

    def text(self, selector: str) -> str:
        return str(self.run(f"document.querySelector({json.dumps(selector)}).innerText"))

    def click(self, selector: str, text: str = "") -> None:
        """With the mouse, on the first that has this text and can be seen. Again if the page has moved or
        replaced it under the mouse, so that it got no click."""
        found = (
            f"[...document.querySelectorAll({json.dumps(selector)})]"
            f".find(one => one.innerText.includes({json.dumps(text)}) && one.checkVisibility())"
        )
        for _ in range(CLICKS_MAX):
            x, y = self.wait(f"({_AIM})({found}, {json.dumps(selector)})")
            for kind in ("mousePressed", "mouseReleased"):
                self.send("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)
            if not self._look("window.isClickMissing"):
                return
        raise PageError(f"{CLICKS_MAX} clicks have missed {selector} {text!r}")

    def type(self, text: str, selector: str = "") -> None:
        """Into a field, in place of what it has, or into the one that has the focus."""
        if selector:
            self.wait(f"!!document.querySelector({json.dumps(selector)})")
            self.run(
                f"(one => {{ one.focus(); one.select?.(); }})(document.querySelector({json.dumps(selector)}))"
            )
        self.send("Input.insertText", text=text)

    def choose_files(self, selector: str, *paths: Path) -> None:
        """For a field that takes files."""
        found = self.send("Runtime.evaluate", expression=f"document.querySelector({json.dumps(selector)})")
        node = found["result"]["objectId"]
        self.send("DOM.setFileInputFiles", files=[str(path) for path in paths], objectId=node)

    def press(self, key: str) -> None:
        fields = {"key": key, "code": key, "windowsVirtualKeyCode": _KEYS.get(key, 0)}
        if key == "Enter":
            fields["text"] = "\r"
        self.send("Input.dispatchKeyEvent", type="keyDown", **fields)
        self.send("Input.dispatchKeyEvent", type="keyUp", **fields)

    def picture(self, path: str | Path) -> None:
        Path(path).write_bytes(base64.b64decode(self.send("Page.captureScreenshot")["data"]))
