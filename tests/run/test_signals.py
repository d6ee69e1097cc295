"""Tests for signal handling."""

import signal

from twisted.plugins.p2p_plugin import p2p
from twisted.trial.unittest import SynchronousTestCase

from tests.systems import posix_only
from twisted_p2p.run.options.options import Options
from twisted_p2p.run.signals import SignalHandlers
from twisted_p2p.system import machine


class SignalHandlersTests(SynchronousTestCase):
    """Tests for signals that would otherwise kill the process without a graceful leave."""

    @posix_only("Windows has no such signals")
    def test_restore_reinstates_the_previous_handlers(self) -> None:
        before = [signal.getsignal(number) for number in (signal.SIGHUP, signal.SIGQUIT)]
        signals = SignalHandlers()
        signals.install()
        self.addCleanup(signals.restore)
        during = [signal.getsignal(number) for number in (signal.SIGHUP, signal.SIGQUIT)]
        self.assertTrue(all(map(callable, during)) or before != [signal.SIG_DFL] * 2)
        signals.restore()
        self.assertEqual([signal.getsignal(number) for number in (signal.SIGHUP, signal.SIGQUIT)], before)

    @posix_only("Windows has no such signals")
    def test_sigquit_is_converted_to_sigterm(self) -> None:
        seen: list[int] = []
        old = signal.signal(signal.SIGTERM, lambda number, frame: seen.append(number))
        self.addCleanup(signal.signal, signal.SIGTERM, old)
        SignalHandlers()._on_quit(signal.SIGQUIT, None)
        self.assertEqual(seen, [signal.SIGTERM])

    def test_only_the_first_shutdown_signal_reaches_the_reactor(self) -> None:
        seen: list[int] = []
        for number in (signal.SIGINT, signal.SIGTERM):
            old = signal.signal(number, lambda number, frame: seen.append(number))
            self.addCleanup(signal.signal, number, old)
        SignalHandlers().install_shutdown_guard()
        for number in (signal.SIGINT, signal.SIGINT, signal.SIGTERM):
            signal.raise_signal(number)
        self.assertEqual(seen, [signal.SIGINT])

    def test_ignored_shutdown_signals_stay_ignored(self) -> None:
        """A shell ignores SIGINT for background jobs."""
        for number in (signal.SIGINT, signal.SIGTERM):
            self.addCleanup(signal.signal, number, signal.signal(number, signal.SIG_IGN))
        SignalHandlers().install_shutdown_guard()
        self.assertEqual(signal.getsignal(signal.SIGINT), signal.SIG_IGN)
        signal.raise_signal(signal.SIGTERM)

    @posix_only("Windows has no such signals")
    def test_signal_during_start_up_is_held_and_handled_later(self) -> None:
        self.addCleanup(signal.pthread_sigmask, signal.SIG_SETMASK, signal.pthread_sigmask(signal.SIG_BLOCK, ()))
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))
        for number in (signal.SIGINT, signal.SIGTERM):
            self.addCleanup(signal.signal, number, signal.getsignal(number))
        reloads: list[int] = []
        self.assertIs(p2p.options, Options)
        signal.raise_signal(signal.SIGHUP)
        signals = SignalHandlers(lambda: reloads.append(1))
        signals.install()
        self.addCleanup(signals.restore)
        self.assertEqual(reloads, [])
        signals.install_shutdown_guard()
        self.assertEqual(reloads, [1])

    @posix_only("Windows has no such signals")
    def test_sigusr1_triggers_a_reload(self) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.SIG_DFL))
        reloads: list[int] = []
        signals = SignalHandlers(lambda: reloads.append(1))
        signals.install()
        self.addCleanup(signals.restore)
        signal.raise_signal(signal.SIGUSR1)
        self.assertEqual(reloads, [1])

    @posix_only("Windows has no such signals")
    def test_sighup_stays_ignored_under_nohup(self) -> None:
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_IGN))
        signals = SignalHandlers()
        signals.install()
        self.addCleanup(signals.restore)
        self.assertEqual(signal.getsignal(signal.SIGHUP), signal.SIG_IGN)

    @posix_only("Windows has no such signals")
    def test_sighup_reloads_under_nohup_if_there_are_files(self) -> None:
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_IGN))
        reloads: list[int] = []
        signals = SignalHandlers(lambda: reloads.append(1))
        signals.install()
        self.addCleanup(signals.restore)
        signal.raise_signal(signal.SIGHUP)
        self.assertEqual(reloads, [1])
        signals.restore()
        self.assertEqual(signal.getsignal(signal.SIGHUP), signal.SIG_IGN)

    @posix_only("Windows has no such signals")
    def test_sighup_reloads_with_a_terminal_and_leaves_without_one(self) -> None:
        steps: list[str] = []
        signals = SignalHandlers(lambda: steps.append("reload"))
        # The real method would end the test
        signals._on_quit = lambda number, frame: steps.append("leave")  # type: ignore[method-assign]
        for has_terminal in (True, False):
            self.patch(machine, "has_terminal", lambda has=has_terminal: has)
            signals._on_hangup(signal.SIGHUP, None)
        self.assertEqual(steps, ["reload", "leave"])
