"""A headless Chromium for tests, controlled with its DevTools protocol over two pipes. It needs no Python package.

Owns the process, its profile directory, and what its pages logged and requested. Blocking; one thread reads the pipe.
Invariants: the browser is gone after its `with` block; every wait ends at a condition or a deadline.
Source: chromedevtools.github.io/devtools-protocol; --remote-debugging-pipe (messages end with a NUL, on descriptors 3
and 4).
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import json
import os
import queue
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
ANSWERS_WITHIN_S = 30.0
TRUE_WITHIN_S = 20.0
#: The browser expects the pipes at descriptors 3 and 4; a shell moves them there from their numbers here.
PLACED = """
exec 3<&"$TO_BROWSER" 4>&"$FROM_BROWSER"
eval "exec $TO_BROWSER<&- $FROM_BROWSER>&-"
exec "$@"
"""
FLAGS = (
    "--headless", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run",
    "--hide-scrollbars", "--disable-background-networking", "--disable-component-update", "--disable-default-apps",
    "--force-color-profile=srgb", "--lang=en", "--host-resolver-rules=MAP proxy.test 127.0.0.1",
)  # fmt: skip
#: Runs before a page's own scripts; the page's security policy does not apply to it.
WITNESS = """
window.violations = [];
document.addEventListener("securitypolicyviolation", (event) =>
  window.violations.push(`${event.violatedDirective} ${event.blockedURI} ${event.sample}`));
"""


class BrowserError(Exception):
    """The browser returned an error, or no response; the text names the command."""


def find_program() -> str:
    """The path of a Chromium; if there is none, the test is skipped, or fails where CI is set."""
    for name in PROGRAMS:
        path = shutil.which(name)
        if path is not None:
            return path
    reason = f"no browser is installed: apt-get install chromium-headless-shell (looked for {', '.join(PROGRAMS)})"
    if os.environ.get("CI"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


class Browser:
    """See the module. `session` is that of a page, or "" for the browser itself."""

    def __init__(self, program: str, profile: Path) -> None:
        to_browser, to_write = os.pipe()
        to_read, from_browser = os.pipe()
        ends = [fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in (to_browser, from_browser)]
        placed = {"TO_BROWSER": str(ends[0]), "FROM_BROWSER": str(ends[1])}
        self.process = subprocess.Popen(
            ["bash", "-c", PLACED, "bash", program, *FLAGS, f"--user-data-dir={profile}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env=os.environ | placed | {"HOME": str(profile)},
            pass_fds=ends,
            start_new_session=True,
        )
        for end in (*ends, to_browser, from_browser):
            os.close(end)
        self._writing = os.fdopen(to_write, "wb", buffering=0)
        self._reading = os.fdopen(to_read, "rb", buffering=0)
        self._answers: dict[int, queue.SimpleQueue[dict[str, Any]]] = {}
        self._pages: dict[str, Page] = {}
        self._number = 0
        self._reader = threading.Thread(target=self._read, name="devtools", daemon=True)
        self._reader.start()

    def ask(self, method: str, session: str = "", **params: Any) -> dict[str, Any]:
        """Call a method of the protocol. Raises BrowserError."""
        self._number += 1
        number, response = self._number, queue.SimpleQueue[dict[str, Any]]()
        self._answers[number] = response
        message: dict[str, Any] = {"id": number, "method": method, "params": params}
        if session:
            message["sessionId"] = session
        self._writing.write(json.dumps(message).encode() + b"\0")
        try:
            got = response.get(timeout=ANSWERS_WITHIN_S)
        except queue.Empty:
            raise BrowserError(f"the browser did not answer {method} within {ANSWERS_WITHIN_S} s") from None
        if "error" in got:
            raise BrowserError(f"{method}: {got['error']}")
        result: dict[str, Any] = got["result"]
        return result

    def open(self, url: str, *, width: int = 1200, height: int = 800, dark: bool = False) -> Page:
        """Open a page in its own browser context: it shares no storage with others."""
        context = self.ask("Target.createBrowserContext")["browserContextId"]
        target = self.ask("Target.createTarget", url="about:blank", browserContextId=context)["targetId"]
        session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self._pages[session] = Page(self, session)
        for domain in ("Page", "Runtime", "Network", "Log"):
            page.ask(f"{domain}.enable")
        page.ask("Page.addScriptToEvaluateOnNewDocument", source=WITNESS)
        page.resize(width, height)
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        page.ask("Emulation.setEmulatedMedia", features=[scheme])
        page.go(url)
        return page

    def _read(self) -> None:
        pending = b""
        while data := self._reading.read(65_536):
            *messages, pending = (pending + data).split(b"\0")
            for message in messages:
                self._take(json.loads(message))

    def _take(self, message: dict[str, Any]) -> None:
        if "id" in message:
            response = self._answers.pop(message["id"], None)
            if response is not None:
                response.put(message)
        elif (page := self._pages.get(message.get("sessionId", ""))) is not None:
            page.heard(message["method"], message["params"])

    def close(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)  # its child processes hold the pipe open, too
        self.process.wait()
        self._reader.join(ANSWERS_WITHIN_S)
        self._writing.close()
        self._reading.close()


class Page:
    """One page. Its network requests and errors are recorded from the start.

    Attributes:
        requests: (method, URL) of every request.
        complaints: uncaught exceptions, and errors in the browser's console.
        dialogs: the text of each dialog; each was accepted.
    """

    def __init__(self, browser: Browser, session: str) -> None:
        self._browser = browser
        self._session = session
        self.requests: list[tuple[str, str]] = []
        self.complaints: list[str] = []
        self.dialogs: list[str] = []

    def ask(self, method: str, **params: Any) -> dict[str, Any]:
        return self._browser.ask(method, self._session, **params)

    def heard(self, method: str, params: dict[str, Any]) -> None:
        """Handle an event. Runs on the reading thread, so nothing here may wait for a response."""
        if method == "Network.requestWillBeSent":
            self.requests.append((params["request"]["method"], params["request"]["url"]))
        elif method == "Runtime.exceptionThrown":
            details = params["exceptionDetails"]
            self.complaints.append(str(details.get("exception", {}).get("description", details["text"])))
        elif method == "Log.entryAdded" and params["entry"]["level"] == "error":
            self.complaints.append(f"{params['entry']['text']} {params['entry'].get('url', '')}")
        elif method == "Page.javascriptDialogOpening":
            self.dialogs.append(params["message"])
            threading.Thread(target=self.ask, args=["Page.handleJavaScriptDialog"], kwargs={"accept": True}).start()

    def go(self, url: str) -> None:
        failed = self.ask("Page.navigate", url=url).get("errorText")
        if failed:
            raise BrowserError(f"{url}: {failed}")
        self.until("document.readyState === 'complete'")

    def resize(self, width: int, height: int) -> None:
        self.ask("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def run(self, script: str) -> Any:
        """The value of an expression, as JSON; a promise is awaited. Raises BrowserError for an exception."""
        got = self.ask("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in got:
            details = got["exceptionDetails"]
            raise BrowserError(f"{script}: {details.get('exception', {}).get('description', details['text'])}")
        return got["result"].get("value")

    def until(self, script: str, within_s: float = TRUE_WITHIN_S) -> Any:
        """Wait until an expression is true, and return its value."""
        deadline = time.monotonic() + within_s
        last = ""
        while True:
            try:
                value = self.run(script)
            except BrowserError as error:  # an element does not exist yet, or the page was just replaced
                value, last = None, str(error)
            if value:
                return value
            if time.monotonic() > deadline:
                shown = self.run("document.body.innerText")
                raise BrowserError(f"not true within {within_s} s: {script} {last}\n{self.complaints}\n{shown[:3000]}")
            # This is only the interval between two checks of the condition.
            threading.Event().wait(0.02)

    def text(self, selector: str = "body") -> str:
        return str(self.run(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''"))

    def until_text(self, text: str, selector: str = "main", within_s: float = TRUE_WITHIN_S) -> None:
        found = f"(document.querySelector({json.dumps(selector)})?.innerText ?? '').includes({json.dumps(text)})"
        self.until(found, within_s)

    def click(self, text: str, selector: str = "button") -> None:
        """Click the element whose text begins like this, as soon as there is one that can be clicked."""
        found = (
            f"[...document.querySelectorAll({json.dumps(selector)})].find((each) => !each.disabled"
            f" && each.innerText.trim().startsWith({json.dumps(text)}))"
        )
        self.until(f"!!{found}")
        self.run(f"{found}.click()")

    def fill(self, selector: str, value: str) -> None:
        """Type a text as a person would; it replaces the old text."""
        self.until(f"!!document.querySelector({json.dumps(selector)})")
        self.run(
            f"(() => {{ const field = document.querySelector({json.dumps(selector)}); field.focus(); field.select(); }})()"
        )
        if value:
            self.ask("Input.insertText", text=value)
        else:
            self.press("Delete")

    def press(self, key: str, modifiers: int = 0) -> None:
        codes = {"Tab": 9, "Enter": 13, "Delete": 46, "ArrowLeft": 37, "ArrowRight": 39}
        text = {"text": "\r"} if key == "Enter" else {}
        for kind in ("keyDown", "keyUp"):
            sent = text if kind == "keyDown" else {}
            self.ask(
                "Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=codes[key],
                modifiers=modifiers, **sent,
            )  # fmt: skip

    def screenshot(self) -> bytes:
        return base64.b64decode(self.ask("Page.captureScreenshot", format="png")["data"])


@contextlib.contextmanager
def running_browser(profile: Path) -> Iterator[Browser]:
    """A browser, closed at the end of the block."""
    browser = Browser(find_program(), profile)
    try:
        yield browser
    finally:
        browser.close()
