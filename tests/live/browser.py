"""Drives a headless Chromium with the DevTools protocol over a pipe."""

import base64
import contextlib
import fcntl
import json
import os
import select
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.live.processes import TIMEOUT

PROGRAM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
"""The path of Chromium, or None if it is not installed."""


class Browser:
    """A context manager that runs a browser with its own profile."""

    def __init__(self, folder: Path, *more: str, user: str | None = None, prefix: Sequence[str] = ()) -> None:
        """Start Chromium, with `more` as additional command-line options.

        Args:
            user: The user to run as, which only root can choose.
            prefix: The command that runs a program on another host of a lab.
        """
        assert PROGRAM is not None
        theirs_in, self._out = os.pipe()
        self._in, theirs_out = os.pipe()
        options = ["--headless=new", "--no-sandbox", "--disable-gpu", "--remote-debugging-pipe", "--no-first-run"]

        def join_pipe() -> None:
            """Move the pipes to descriptors 3 and 4, via higher ones because either end may already be 3 or 4."""
            ends = [fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in (theirs_in, theirs_out)]
            for end, number in zip(ends, (3, 4), strict=True):
                os.dup2(end, number)

        with (folder / "browser.stderr").open("wb") as errors:
            self._process = subprocess.Popen(
                [*prefix, PROGRAM, *options, *more, f"--user-data-dir={folder / 'profile'}", "about:blank"],
                stdin=subprocess.DEVNULL,
                stdout=errors,
                stderr=errors,
                pass_fds=(3, 4),
                preexec_fn=join_pipe,
                start_new_session=True,
                user=user,
                env=None if user is None else {"HOME": str(folder), "PATH": os.defpath},
            )
        os.close(theirs_in)
        os.close(theirs_out)
        self._rest = b""
        self._number = 0
        self.events: list[dict[str, Any]] = []

    def __enter__(self) -> Browser:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError, AssertionError):
            self.call("Browser.close")
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(5)
        if self._process.poll() is None:
            os.killpg(self._process.pid, 9)
        self._process.wait()
        os.close(self._in)
        os.close(self._out)

    def call(self, method: str, session: str = "", **params: Any) -> Any:
        """Call a DevTools method and return its result. Events that arrive first are appended to `events`."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": params} | ({"sessionId": session} if session else {})
        os.write(self._out, json.dumps(message).encode() + b"\0")
        while True:
            answer = self._read()
            if answer.get("id") == self._number:
                assert "error" not in answer, answer
                return answer["result"]
            self.events.append(answer)

    def _read(self) -> dict[str, Any]:
        while b"\0" not in self._rest:
            assert select.select([self._in], [], [], TIMEOUT)[0], "the browser does not respond"
            data = os.read(self._in, 1 << 20)
            assert data, "the browser has exited"
            self._rest += data
        line, _, self._rest = self._rest.partition(b"\0")
        message: dict[str, Any] = json.loads(line)
        return message

    def open(
        self, address: str, width: int = 1440, height: int = 900, dark: bool = False, is_window: bool = False
    ) -> Page:
        """Open `address` in a new tab of the given size. That hides the previous tab, unless it is a new window."""
        target = self.call("Target.createTarget", url="about:blank", newWindow=is_window)["targetId"]
        session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = Page(self, session)
        is_phone = width < 600
        page.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=is_phone
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        page.call("Emulation.setEmulatedMedia", features=[scheme])
        page.call("Runtime.enable")
        page.call("Log.enable")
        page.call("Page.enable")
        page.call("Page.navigate", url=address)
        page.wait("location.protocol.startsWith('http') && document.readyState === 'complete'")
        return page


class Page:
    """A browser tab."""

    def __init__(self, browser: Browser, session: str) -> None:
        self._browser, self._session = browser, session

    def call(self, method: str, **params: Any) -> Any:
        """Call a DevTools method in this tab."""
        return self._browser.call(method, self._session, **params)

    def run(self, script: str) -> Any:
        """Evaluate a JavaScript expression and return its value, awaiting it if it is a promise."""
        result = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result["exceptionDetails"]
        return result["result"].get("value")

    def wait(self, script: str, timeout: float = TIMEOUT) -> Any:
        """Wait until a JavaScript expression is truthy, and return its value."""
        end = time.monotonic() + timeout
        while not (value := self.run(script)):
            assert time.monotonic() < end, f"timed out after {timeout:g} s: {script}\n{self.logged_errors}\n{self.text}"
            time.sleep(0.05)
        return value

    @property
    def text(self) -> str:
        """The visible text of the page."""
        return str(self.run("document.body.innerText"))

    @property
    def logged_errors(self) -> list[str]:
        """The errors that the browser has logged, and the uncaught script exceptions."""
        errors = []
        for event in self._browser.events:
            if event.get("sessionId") != self._session:
                continue
            params = event.get("params", {})
            if event["method"] == "Runtime.exceptionThrown":
                details = params["exceptionDetails"]
                errors.append(details.get("exception", {}).get("description") or details["text"])
            elif event["method"] == "Log.entryAdded" and params["entry"]["level"] == "error":
                errors.append(f"{params['entry']['text']} {params['entry'].get('url', '')}")
        return errors

    def type(self, text: str) -> None:
        """Type into the focused element, and press Enter."""
        self.call("Input.insertText", text=text)
        self.press("Enter", 13, "\r")

    def press(self, key: str, key_code: int, text: str = "") -> None:
        """Press and release a key."""
        for kind in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=kind, key=key, code=key, text=text, windowsVirtualKeyCode=key_code)

    def save_screenshot(self, path: Path) -> None:
        """Save a screenshot as a PNG file."""
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", format="png")["data"]))
