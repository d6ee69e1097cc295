"""Loads and runs the function that `--app` names."""

import atexit
import difflib
import gc
import importlib
import inspect
import os
import sys
import traceback
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from twisted.application.service import IService
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from twisted_p2p.errors import NotRunning, P2PError
from twisted_p2p.nodes.node import Node, internals_of
from twisted_p2p.nodes.user_text import sanitise_text, shortened
from twisted_p2p.run.exit_codes import EXIT_FAILURE, EXIT_SUCCESS
from twisted_p2p.store.path_validation import full_path, shown_path

_log = Logger(namespace="p2p")
_MAX_CAUSE_LENGTH = 300


class ApplicationError(P2PError):
    __doc__ = "The application could not be loaded or started."


class ApplicationExit(Exception):
    """The application's function called `sys.exit` before it first waited."""

    def __init__(self, code: int) -> None:
        super().__init__(f"--app: the application exited with code {code}.")
        self.code = code


class EntryPoint(NamedTuple):
    """The location of an application's function.

    Attributes:
        folder: The folder to search first for the module.
        file: The module's file if the user named one, or else None.
    """

    folder: str
    module: str
    function: str
    file: str | None = None

    @classmethod
    def parse(cls, text: str, folder: str) -> EntryPoint:
        """Parse MODULE:FUNCTION or FILE:FUNCTION, relative to `folder`. Raises ValueError."""
        module, _, function = text.rpartition(":")
        if module.endswith(".py") and function.isidentifier():
            file = full_path(module if module.startswith("~") else os.path.join(folder, module))
            return cls(os.path.dirname(file), os.path.basename(file).removesuffix(".py"), function, file)
        if not all(name.isidentifier() for name in (*module.split("."), function)):
            raise ValueError(
                f"{shown_path(text)!r} is neither MODULE:FUNCTION nor FILE.py:FUNCTION. Example: coin:setup."
            )
        return cls(full_path(folder), module, function)

    def load(self) -> Callable[[Node], object]:
        """Import the function. Raises ApplicationError, with a traceback if the module's own code failed."""
        if self.file is not None and not os.path.isfile(self.file):
            raise ApplicationError(f"--app: {self.file} does not exist.")
        # Unlike `python FILE`, installed commands such as twistd do not search the user's folder.
        if self.folder not in sys.path:
            sys.path.insert(0, self.folder)
        # The command skips the collections at its exit, but the program may rely on one to flush a file.
        atexit.register(gc.unfreeze)
        try:
            module = importlib.import_module(self.module)
        except Exception as error:  # noqa: BLE001  # the module can raise anything
            if isinstance(error, ModuleNotFoundError) and f"{self.module}.".startswith(f"{error.name}."):
                raise ApplicationError(
                    f"--app: the module {self.module} is neither in {self.folder} nor installed."
                ) from None
            raise ApplicationError(f"--app: importing {self.module} failed:\n{traceback.format_exc()}") from None
        origin = getattr(module, "__file__", None) or "Python itself"
        if self.file is not None and os.path.realpath(origin) != os.path.realpath(self.file):
            raise ApplicationError(f"--app: the name {self.module} already belongs to {origin}. Rename {self.file}.")
        function: Callable[[Node], object] | None = getattr(module, self.function, None)
        if not callable(function):
            near = difflib.get_close_matches(self.function, [n for n, f in vars(module).items() if callable(f)], n=1)
            advice = f" Did you mean {near[0]}?" if near else ""
            raise ApplicationError(f"--app: {origin} has no function {self.function}.{advice}")
        return function


class HostedApplication:
    """Runs an application's function, and ends what it returns (a coroutine, Deferred or service) with the peer.

    Attributes:
        on_exit: Called with the exit code if the function calls `sys.exit` after it has first waited.
        on_failure: Called with the description of any other exception at that stage.
    """

    def __init__(self, function: Callable[[Node], object]) -> None:
        self._function = function
        self._running: Deferred[Any] = succeed(None)
        self._service: IService | None = None
        self._is_stopping = False
        self._node: Node | None = None
        self._failure = ""
        self.on_exit: Callable[[int], object] = bool
        self.on_failure: Callable[[str], object] = bool

    def problem(self) -> str:
        """Return why the application no longer works, or "" if it does. A function that has returned still works."""
        if (
            not self._failure
            and not self._is_stopping
            and self._node is not None
            and internals_of(self._node).is_stopping
        ):
            return "The application has stopped its node."
        return self._failure

    def start(self, node: Node) -> None:
        """Call the function. A coroutine runs until it first waits.

        Raises:
            ApplicationError: The function has failed already, or has stopped the node.
            ApplicationExit
        """
        failures: list[Failure] = []
        self._node = node
        self._running = maybeDeferred(self._run, node)
        if self._running.called:
            self._running.addErrback(failures.append)
        else:
            self._running.addErrback(self._on_failure)
        if failures and failures[0].check(SystemExit):
            raise ApplicationExit(_exit_code(failures[0]))
        if failures:
            # The cause comes first, because twistd prints only the first 100 characters of a daemon's error.
            cause = _describe(failures[0])
            raise ApplicationError(f"--app: the application failed to start: {cause}\n{failures[0].getTraceback()}")
        if internals_of(node).is_stopping:
            raise ApplicationError("--app: the application stopped its node before the node had started.")

    async def _run(self, node: Node) -> None:
        result = self._function(node)
        if inspect.isawaitable(result):
            result = await result
        elif inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError("The function is a generator, which would never run. Use async def and await, not yield.")
        if IService.providedBy(result) and result is not node:
            self._service = IService(result)
            self._service.startService()

    async def stop(self) -> None:
        """Cancel the function if it is still running, or stop the service that it returned."""
        self._is_stopping = True
        self._running.cancel()
        if self._service is not None:
            await maybeDeferred(self._service.stopService).addErrback(self._on_failure)

    def _on_failure(self, failure: Failure) -> None:
        if failure.check(SystemExit):
            self.on_exit(_exit_code(failure))
        elif not (self._is_stopping and failure.check(CancelledError, NotRunning)):
            _log.failure("The application failed", failure)
            self._failure = f"The application failed: {shortened(sanitise_text(_describe(failure)), _MAX_CAUSE_LENGTH)}"
            self.on_failure(self._failure)


def _describe(failure: Failure) -> str:
    return f"{type(failure.value).__name__}: {failure.getErrorMessage()}".removesuffix(": ")


def _exit_code(failure: Failure) -> int:
    """Interpret the argument of `sys.exit` as Python does: anything but None or a number is an error message."""
    request = cast(SystemExit, failure.value)
    if request.code is None or isinstance(request.code, int):
        return int(request.code or EXIT_SUCCESS)
    _log.error("The application exited: {text}", text=request.code)
    return EXIT_FAILURE
