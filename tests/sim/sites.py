"""Runs the processes of a web site in virtual time, each with the channel layer of its version.

Only the blocking `Network`, the event loop and the sockets are replaced. The adapters' threads are real, but take turns
with the simulation, so a run is deterministic.
"""

import asyncio
import contextlib
import enum
import logging
import sys
import threading
from collections import deque
from concurrent.futures import Future
from functools import cache, partial
from math import inf
from types import SimpleNamespace
from unittest.mock import patch

import attrs
from msgspec import msgpack
from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.task import deferLater
from twisted.logger import LogLevel, formatEvent, globalLogPublisher

from tests.sim.conditions.versions import CHECKOUT, VersionedPeer, VersionedWorld, module_of
from twisted_p2p.contrib import held_file
from twisted_p2p.core.actions import Changed, Dial, Kind, UnsentAtLeave
from twisted_p2p.core.directory.reachability_format import NO_ADDRESS
from twisted_p2p.core.links.access import AccessRules
from twisted_p2p.core.queries import has_joining_neighbour, neighbour_ids, own_position
from twisted_p2p.net.service import PeerService
from twisted_p2p.sim.node_shell import SimProcess
from twisted_p2p.sim.world import START_TIME

PORTLESS_RELEASE = "1.11.1"
"""The first release whose senders have no port."""
HOSTS = "10.9.0.1", "10.9.0.2"
PORTS = range(5051, 5075)
SEEDS = [f"{host}:{PORTS[0]}-{PORTS[-1]}" for host in HOSTS]
KEY = "the key of the simulated site"
_EXPORTS = {
    "core.actions": ["Gap"],
    "core.config": ["Config", "WORKERS"],
    "core.wire": ["History"],
    "errors": [
        "JoinError",
        "MessageTooBig",
        "NotRunning",
        "NotStarted",
        "P2PError",
        "AskError",
        "NoAnswer",
        "NoHandler",
        "PeerAway",
        "PeerLost",
    ],
    "nodes.codec.messages": ["Message"],
    "nodes.node": ["Node"],
}
"""What the adapters import from the package itself, whose `__init__` is empty in an unpacked release."""


@cache
def adapters_of(version):
    """Return the modules `process_peer`, `site_node`, `channels` and `mailboxes` of a version."""
    if version != CHECKOUT:
        package = sys.modules[module_of(version, "errors").__package__]
        vars(package).update(
            {name: getattr(module_of(version, module), name) for module, names in _EXPORTS.items() for name in names},
            Network=None,
        )
    return [module_of(version, f"contrib.{name}") for name in ("process_peer", "site_node", "channels", "mailboxes")]


class _Ended(BaseException):
    """Unwinds a thread whose process has ended."""


class _TurnThread(threading.Thread):
    """A thread that runs only while the simulation waits for it."""

    def __init__(self, process, function):
        super().__init__(daemon=True)
        self._process, self._function = process, function
        self._own_turn, self._world_turn = threading.Semaphore(0), threading.Semaphore(0)
        self.start()

    def run(self):
        try:
            with contextlib.suppress(_Ended):
                self._await_turn()
                self._function()
        finally:
            self._world_turn.release()

    def _await_turn(self):
        self._own_turn.acquire()
        if self._process.ended_at is not None:
            raise _Ended

    def take_turn(self):
        """Run the thread until it blocks or ends."""
        self._own_turn.release()
        self._world_turn.acquire()

    def wait_for(self, future):
        """Let the simulation run until a future is done."""
        future.add_done_callback(lambda _: self._process.callLater(0, self.take_turn))
        self._world_turn.release()
        self._await_turn()


class _TurnFuture(Future):
    """A future that blocks in virtual time."""

    def exception(self, timeout=None):
        if not self.done():
            threading.current_thread().wait_for(self)
        return super().exception()

    def result(self, timeout=None):
        self.exception()
        return super().result()


class _TurnExecutor:
    """Stands for a `ThreadPoolExecutor` with one thread."""

    def __init__(self, process):
        self._process, self._jobs, self.thread = process, deque(), None
        process.executors.append(self)

    def submit(self, function):
        self._jobs.append((function, future := _TurnFuture()))
        if self.thread is None:
            self.thread = _TurnThread(self._process, self._work)
            self._process.callLater(0, self.thread.take_turn)
        return future

    def _work(self):
        try:
            while self._jobs:
                function, future = self._jobs.popleft()
                try:
                    future.set_result(function())
                except Exception as error:  # noqa: BLE001  # as in a thread pool
                    future.set_exception(error)
        finally:
            self.thread = None


class _LoopFuture(Deferred):
    """Stands for the `asyncio.Future` on which a consumer waits."""

    def __init__(self, process):
        super().__init__()
        self.get_loop, self.done, self.set_result = lambda: process, lambda: self.called, self.callback


class _SitePeer(VersionedPeer):
    """A peer whose calls belong to a process, and that may have no port."""

    process = None
    has_port = warns_if_alone = True
    is_in_core = False
    """Whether a call into the core is under way. `SimPeer.is_in_turn` cannot tell, because it is always true."""

    def start(self):
        self.running = True
        self.world.listening[self.address] = self
        self.do(lambda now: self.core.start(self.address if self.has_port else NO_ADDRESS, now))

    def do(self, call):
        before = self.world.current, self.is_in_core
        self.world.current, self.is_in_core = self.process, True
        try:
            return super().do(call)
        finally:
            self.world.current, self.is_in_core = before

    def _perform(self, actions):
        for action in actions:
            if isinstance(action, UnsentAtLeave) and action.cause:
                log = SimpleNamespace(warn=lambda text, **fields: self.process.warn(text.format(**fields)))
                shell = SimpleNamespace(log=log, warns_if_alone=self.warns_if_alone, _subject="This peer")
                PeerService._log_unsent(shell, action)
            elif isinstance(action, Changed) and action.kind is Kind.LINK_UP:
                self.process.linked_at.append(self.world.now)
            elif isinstance(action, Dial):
                self.process.dials += 1
                if action.host == NO_ADDRESS[0]:
                    self.world.errors.append(f"{self.name} has dialled a peer without a port")
        super()._perform(actions)


class _SiteShell(SimProcess):
    """Has the members of the real shell that a `SiteNode` uses."""

    def __init__(self, peer):
        super().__init__(peer)
        self.clock, self.discovery = peer.process, self

    @property
    def address(self):
        return self._peer.address if self._peer.has_port else NO_ADDRESS

    warns_if_alone = property(fset=lambda self, value: setattr(self._peer, "warns_if_alone", value))

    def start(self):
        self._peer.start()

    def open_port(self):
        peer, listening = self._peer, self._peer.world.listening
        del listening[peer.address]
        peer.address, peer.has_port = peer.process.choose_address(has_port=True), True
        peer.port, listening[peer.address] = peer.address[1], peer
        self.run(lambda core, now: core.moved(peer.address, now))

    def run(self, call):
        if self._peer.is_in_core:
            self._peer.run(call)
        else:
            self._peer.do(lambda now: call(self._peer.core, now))

    def find_local_ages(self):
        own = self._peer
        others = [each for each in reversed(own.world.listening.values()) if each.has_port and each is not own]
        local = [each for each in others if each.process.host == own.process.host]
        return {each.address: own.world.now - each.process.started_at for each in local}

    def look_around(self):
        return succeed([*self.find_local_ages()])

    def was_refused(self, address):
        return address not in self._peer.world.listening

    def leave(self):
        return self._peer.leave(is_volatile=True)


class _SimHeldFile(held_file.HeldFile):
    """Stays in memory. The processes of one host share their state directory."""

    def __init__(self, process, secret):
        super().__init__(secret)
        self._process = process
        process.world.held_files.append(self)

    def _write(self, added, removed):
        """`_messages` stands for the file."""

    def take_over(self):
        own, messages = self._process, []
        for file in own.world.held_files:
            if file._process.host == own.host and file._process.ended_at is not None:
                messages += [each for _, each in sorted(file._messages.items())]
                file._messages = {}
        return [(each.channel, bytes(each), each.until - own.world.now) for each in messages]


class _SimNetwork:
    """Stands for a `Network`, its `ThreadedPeer`, its `NodeThread` and its `ReactorThread`."""

    make_node = intercept = _on_change = None
    has_ended = False

    def __init__(self, process, interface, **settings):
        self.thread = self
        self.reactor = process
        self._process, self._settings = process, settings | {"interface": interface}

    def on_gap(self, callback):
        self._on_gap = callback

    def on_change(self, callback):
        self._on_change = callback

    def on_messages(self, callback):
        def deliver(messages):
            if not (self.intercept and self.intercept(messages)):
                self._process.callLater(0, callback, messages)

        self.node.on_messages(deliver)

    def start(self):
        process = self._process
        has_port = self.make_node.keywords["shell"].keywords["receives"]
        shell = _SiteShell(process.add_peer(has_port, history=self._settings["history"]))
        wall_clock = SimpleNamespace(callLater=process.callLater, seconds=process.date)
        self.node = module_of(process.version, "nodes.node").Node(wall_clock, shell=lambda *_: shell, **self._settings)
        self._joins = module_of(process.version, "threaded.joining").JoinTracker(self.node, process)
        self.node.on_change(self._joins.on_change)
        self.node.on_gap(self._on_gap)
        if self._on_change:
            self.node.on_change(self._on_change)
        self.node.startService()

    def call(self, function):
        future = _TurnFuture()
        settle = future.set_result, lambda failure: future.set_exception(failure.value)
        self._process.callLater(0, lambda: maybeDeferred(function).addCallbacks(*settle))
        return future

    def call_sync(self, function):
        return self.call(function)

    @property
    def id(self):
        return self.node.id

    def on_direct(self, handler, topic):
        self.node.on_direct(handler, topic)

    def remove_callback(self, handler):
        if self._process.ended_at is None:  # Otherwise the garbage collector is closing a reader's coroutine.
            self.node.remove_callback(handler)

    def ask_any(self, *arguments, **keywords):
        return self.call(lambda: self.node.ask_any(*arguments, **keywords)).result()

    def join_network(self, timeout):
        self.call(lambda: self._joins.join([], timeout)).result()

    def stop(self):
        if self.node.running:
            self.call(self.node.stopService).result()


class Call(enum.Enum):
    """A call of the channel layer that needs another process."""

    GROUP_SEND = "group_send"
    SEND = "send to a consumer's channel"
    TASK = "send to the named channel"
    DISCARD = "group_discard, which all receivers confirm"


@attrs.define(eq=False)
class Send:
    """A call, when it began and returned, and the bundles that its process has published in between.

    Attributes:
        target: The process whose consumer a `Call.SEND` is for.
        is_linked: Whether the process had synchronised links from the call's start to its return.
        is_refused: Whether the call has raised ChannelFull.
        arrivals: When each process's consumer has got the message.
    """

    sender: Process
    number: int
    began_at: float
    call: Call
    target: Process | None
    returned_at: float | None = None
    seqs: range = range(0)
    is_linked: bool = False
    is_refused: bool = False
    arrivals: dict[Process, float] = attrs.field(factory=dict)
    keepers: list[tuple[float, Process]] = attrs.field(factory=list)

    @property
    def holders(self):
        """The processes that have held this task in turn, each after the time at which it began to."""
        return [(self.returned_at, self.sender), *self.keepers]

    def __str__(self):
        return f"call {self.number} ({self.call.value}) of {self.sender} at {self.began_at - START_TIME:.2f} s"


class Process:
    """One process of a site. It is also its event loop, and the reactor of its peer.

    Attributes:
        received: The sends of other processes that its consumers have got.
        warnings: The time and the text of each warning that it has logged.
        linked_at: When it has gained each neighbour.
        stalls: The start and the end of each pause.
        opened_at, ready_at: When its first consumer began to connect, and since when that is in the group.
        reading_at: Since when it reads the named channel.
        exiting_at: When its program has ended, in whichever way.
    """

    def __init__(self, world, name, host, version):
        self.world, self.name, self.host, self.version = world, name, host, version
        self.started_at, self.ready_at, self.ended_at = world.now, None, None
        self.opened_at = self.reading_at = self.exiting_at = None
        self.runs_exit_hooks = False
        self.was_killed, self.dials, self.exit_hooks = False, 0, []
        self.received, self.warnings, self.linked_at, self.stalls, self.executors = [], [], [], [], []
        self.peer = self.network = self.channel = None
        self._held, self._paused_until = [], 0.0
        self.lifecycle = _TurnExecutor(self)
        options = {"seeds": SEEDS} if world.has_seeds else {}
        options |= {"advertise": HOSTS[host]} if world.advertises else {}
        read = module_of(version, "contrib.peer_options").PeerOptions.read
        world.current = self
        options |= {"key": KEY, "config": world.config_of(version)}
        process_peer, _, channels, _ = adapters_of(version)
        self.adapter = process_peer.ProcessPeer(read(**options))
        self.layer = channels.ChannelLayer(**options)

    def __repr__(self):
        return f"{self.name} on host {self.host}" + ("" if self.version == CHECKOUT else f" ({self.version})")

    @property
    def is_exiting(self):
        return self.exiting_at is not None

    # --- what the adapters see

    def seconds(self):
        return self.world.now

    def date(self):
        return self.world.now + self.world.clock_errors[self.host]

    def callLater(self, delay, function, *arguments, **keywords):
        def resume():
            pending, call.function = call.function, None
            pending()

        def run():
            if self.ended_at is None and not self._paused_until:
                self.world.current = self
                function(*arguments, **keywords)
            else:
                call.function = run  # Its owner may still cancel it.
                self._held.append(resume)

        call = self.world.callLater(delay, run)
        return call

    def callFromThread(self, function, *arguments):
        self.callLater(0, function, *arguments)

    call_soon_threadsafe = callFromThread

    def call_at_exit(self, hook):
        self.exit_hooks.append(hook)
        return partial(self.exit_hooks.remove, hook)

    def create_future(self):
        return _LoopFuture(self)

    def warn(self, text):
        self.warnings.append((self.world.now, text))

    def choose_address(self, has_port):
        """Return a free address. That of a peer without a port is known only to the simulator."""
        host = HOSTS[self.host] if self.world.has_seeds else "127.0.0.1"
        ports = PORTS if has_port and self.world.has_seeds else range(40_000 + len(self.world.peers), 60_000)
        return next((host, port) for port in ports if (host, port) not in self.world.listening)

    def add_peer(self, has_port, history):
        options = self.world._register(self.version)
        peer = self.peer = self.world.add(address=self.choose_address(has_port), **options)
        peer.process, peer.has_port, peer.history = self, has_port, history
        peer.clock_error = self.world.clock_errors[self.host]
        return peer

    # --- the program

    def run(self, program):
        """Start a coroutine function. An exception counts as an error of the run."""

        def on_failure(failure):
            self.world.errors.append(f"{self} has raised {failure.value!r}")

        self.callLater(0, lambda: Deferred.fromCoroutine(program()).addErrback(on_failure))

    async def wait(self, future):
        done = Deferred()
        future.add_done_callback(lambda _: self.callLater(0, done.callback, None))
        await done
        return future.result()

    def sleep(self, seconds):
        return deferLater(self, seconds)

    async def receive(self):
        """Start a consumer in the group."""
        self.opened_at = self.opened_at or self.world.now
        self.channel = await self.layer.new_channel()
        await self.layer.group_add("room", self.channel)
        self.ready_at = self.world.now
        self.run(partial(self._consume, self.channel))

    async def read_tasks(self):
        """Read the named channel for good."""
        self.opened_at = self.opened_at or self.world.now
        await self.layer.new_channel()
        self.reading_at = self.world.now
        await self._consume("tasks")

    async def _consume(self, channel):
        while True:
            if (send := self.world.sends[(await self.layer.receive(channel))["number"]]).sender is not self:
                self.received.append(send)
                send.arrivals[self] = self.world.now

    async def send(self, call=Call.GROUP_SEND, target=None):
        """Make a call, and return its `Send`."""
        send = Send(self, len(self.world.sends), self.world.now, call, target)
        self.world.sends.append(send)
        is_running, links = self.peer is not None and self.peer.running, len(self.linked_at)
        first = own_position(self.peer.core) if is_running else 1
        has_joined = is_running and self.adapter.start().done()
        was_linked = has_joined and neighbour_ids(self.peer.core) and not has_joining_neighbour(self.peer.core)
        message = {"number": send.number}
        try:
            if call is Call.GROUP_SEND:
                await self.layer.group_send("room", message)
            elif call is Call.DISCARD:
                await self.layer.group_discard("room", "tasks")
            else:
                await self.layer.send("tasks" if call is Call.TASK else target.channel, message)
        except self.layer.ChannelFull:
            send.is_refused = True
        except module_of(self.version, "errors").NotRunning:
            if not self.is_exiting:
                raise
            return send
        send.returned_at, send.seqs = self.world.now, range(first, own_position(self.peer.core))
        send.is_linked = bool(was_linked and neighbour_ids(self.peer.core)) and links == len(self.linked_at)
        return send

    async def close(self):
        await self.layer.close()

    def exit(self):
        """End normally: the exit handler stops the peer."""

        def stop():
            for hook in [*self.exit_hooks]:
                hook()
            if self.network is not None:
                self.network.stop()
            self.callLater(0, self.kill)

        if not self.is_exiting:
            self.exiting_at, self.runs_exit_hooks = self.world.now, True
            self.lifecycle.submit(lambda: _TurnExecutor(self).submit(stop))  # A hook may wait for that thread.

    def kill(self):
        """End as with `os._exit` or SIGKILL."""
        if self.ended_at is None:
            self.ended_at, self.exiting_at = self.world.now, self.exiting_at or self.world.now
            if self.peer is not None:
                self.was_killed = self.network.node.running
                self.peer.kill()
            for executor in self.executors:
                if executor.thread is not None:
                    executor.thread.take_turn()

    def pause(self, seconds):
        """Stall all threads, as a call that holds the GIL does."""

        def resume():
            held, self._held, self._paused_until = self._held, [], 0.0
            if self.peer is not None:
                self.peer.frozen = False  # Otherwise a search of the overdue calls would dial only after its end.
            for call in held:
                call()
            if self.peer is not None:
                self.peer.thaw()

        if not self._paused_until:
            self._paused_until = self.world.now + seconds
            self.stalls.append((self.world.now, self._paused_until))
            self.world.callLater(seconds, resume)
            if self.peer is not None:
                self.peer.freeze()


class Site(VersionedWorld):
    """The processes of a site, on one host without `seeds`, or on two with them. Use it in a `with` statement.

    Attributes:
        current: The process whose code is running.
        errors: The exceptions of programs and peers, and the dials to a peer without a port.
    """

    peer_class = _SitePeer

    def __init__(self, seed=0, version=CHECKOUT, has_seeds=True, advertises=False, clock_errors=(0, 0), **options):
        super().__init__(seed, **options)
        self.version, self.has_seeds, self.advertises, self.clock_errors = version, has_seeds, advertises, clock_errors
        self.access = AccessRules(keys=(bytes(32),))
        self.processes, self.sends, self.errors, self.held_files = [], [], [], []
        self.current = None
        self._exits = contextlib.ExitStack()

    def config_of(self, version):
        return attrs.evolve(module_of(version, "core.config").WORKERS, compression=0)

    def __enter__(self):
        globalLogPublisher.addObserver(self._on_logged)
        self._exits.callback(globalLogPublisher.removeObserver, self._on_logged)
        self._exits.callback(logging.disable, logging.root.manager.disable)
        logging.disable(logging.WARNING)
        self._patch(self.version)
        return self

    def __exit__(self, *_):
        with self._exits:
            for process in self.processes:
                process.kill()

    def _patch(self, version):
        def make_network(*arguments, **settings):
            self.current.network = _SimNetwork(self.current, *arguments, **settings)
            return self.current.network

        def warn(text, *values):
            self.current.warn(text % values)

        process_peer, site_node, channels, mailboxes = adapters_of(version)

        class RecordingMailboxes(mailboxes.Mailboxes):
            def adopt(inner, channel, message, lifetime, may_overfill=False):
                is_adopted = super().adopt(channel, message, lifetime, may_overfill)
                if is_adopted and lifetime < inf:  # Otherwise the sender holds its own task.
                    self.sends[msgpack.decode(message)["number"]].keepers.append((self.now, self.current))
                return is_adopted

        loop_calls = {
            "wrap_future": lambda future: self.current.wait(future),
            "sleep": lambda seconds: self.current.sleep(seconds),
            "get_running_loop": lambda: self.current,
        }
        shared = {"asyncio": SimpleNamespace(**vars(asyncio) | loop_calls), "warn": warn}
        clock = SimpleNamespace(monotonic=lambda: self.now)
        replace = partial(patch.multiple, create=True)
        pool = "ThreadPool" if hasattr(channels, "ThreadPool") else "ThreadPoolExecutor"  # as in releases up to 2.0.0
        patches = [
            replace(process_peer, Future=_TurnFuture, **{pool: lambda *_: self.current.lifecycle}, **shared),
            replace(channels, **{pool: lambda *_: _TurnExecutor(self.current)}, time=clock, **shared),
            replace(channels, call_at_exit=lambda hook, *_: self.current.call_at_exit(hook)),
            replace(channels, peer_for=lambda _: self.current.adapter),
            replace(channels, Mailboxes=partial(RecordingMailboxes, seconds=clock.monotonic)),
            replace(mailboxes, **shared),
            replace(channels, HeldFile=lambda secret: _SimHeldFile(self.current, secret)),
            replace(held_file, time=SimpleNamespace(time=clock.monotonic)),
            replace(site_node, Network=make_network, always_use_standard_log=lambda: None),
            replace(site_node, thread_of=lambda network: network, lifecycle_of=lambda network: network),
        ]
        for each in patches:
            self._exits.enter_context(each)

    def _on_logged(self, event):
        if event["log_level"] is LogLevel.warn:
            self.current.warn(formatEvent(event))
        elif event["log_level"] in (LogLevel.error, LogLevel.critical):
            self.errors.append(f"{self.current} has logged {formatEvent(event)} {event.get('log_failure', '')}")

    def close(self, connection, peer, link):
        """Close a link. A paused process still reads what its kernel has received."""
        pipe = connection.out_of(link)
        connection.into(link).closed = True

        def end():
            if pipe.reader.frozen:
                pipe.reader.when_thawed(end)
            elif pipe.held:
                pipe.held.append(end)
            elif pipe.reader.connections.pop(pipe.number, None) is not None:
                pipe.reader.on_link_down(pipe.number)

        pipe.due = max(self.now + self.delay(), pipe.due)
        self.at(pipe.due, end)

    def process(self, role, host=0, version=None):
        """Add a process. Without `seeds`, all are on the first host."""
        version = version or self.version
        if version not in {self.version, *(each.version for each in self.processes)}:
            self._patch(version)
        process = Process(self, f"{role} {len(self.processes)}", host if self.has_seeds else 0, version)
        self.processes.append(process)
        return process

    def worker(self, host=0, version=None):
        """Start a web worker, whose first client connects at once."""
        process = self.process("worker", host, version)
        process.run(process.receive)
        return process

    def reader(self, host=0, version=None):
        """Start a process that reads the named channel, as `runworker` does."""
        process = self.process("reader", host, version)
        process.run(process.read_tasks)
        return process

    def job(self, host=0, messages=1, end="close", receives_after=None, version=None, call=Call.GROUP_SEND):
        """Start a process that sends and ends.

        Args:
            end: "close" for `close()` and `os._exit`, "exit" for a normal exit, or "abrupt" for `os._exit` alone.
            receives_after: After how many messages it starts a consumer.
        """

        async def work():
            for number in range(messages):
                if number == receives_after:
                    await process.receive()
                await process.send(call)
            if end == "close":
                await process.close()
            (process.exit if end == "exit" else process.kill)()

        process = self.process("job", host, version)
        process.run(work)
        return process

    def missing(self):
        """Return each broadcast that has returned, with each running consumer that was ready before it and lacks it."""
        receivers = [each for each in self.processes if each.ready_at and not each.is_exiting]
        received = {each: set(each.received) for each in receivers}
        return [
            (send, receiver)
            for send in self.sends
            for receiver in receivers
            if send.returned_at and receiver.ready_at <= send.began_at
            if send.call is Call.GROUP_SEND or (send.call is Call.SEND and send.target is receiver)
            if receiver is not send.sender and send not in received[receiver]
        ]
