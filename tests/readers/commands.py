"""The readers of the `p2p` command and of the HTTP API."""

import http.client
import json
import os
import pty
import re
import socket
import subprocess
import sys
import time

from tests.readers.conversation import CONFIG
from tests.readers.drivers import Blocking
from tests.readers.items import Sink, View, differences, expected
from tests.readers.table import TALK

_BLOCKING = Blocking()
_ESCAPE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_MESSAGE_LINE = re.compile(r'\d\d:\d\d:\d\d (?!--)\w+((?: \(\w+\))*) (?:#\w+ )?(?:\{"text": ")?(<binary|[\w-]+)')


class Commands:
    """Starts commands in a folder. Those that run a peer join through `address`."""

    def __init__(self, folder, address):
        self.folder, self._address, self._processes = folder, address, []
        (folder / "peer.toml").write_text(f"[protocol]\ngap_patience = {CONFIG.gap_patience}\n", "utf-8")

    def p2p(self, *words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE):
        command = [sys.executable, "-m", "twisted_p2p", *map(str, words)]
        environment = os.environ | {"NO_COLOR": "1", "TERM": "xterm"}
        self._processes.append(subprocess.Popen(command, stdin=stdin, stdout=stdout, env=environment, cwd=self.folder))
        return self._processes[-1]

    def peer(self, command, name, *words, **streams):
        join = "{}:{}".format(*self._address)
        return self.p2p(command, "--config", "peer.toml", "--data-dir", name, "--join", join, *words, **streams)

    def kill_all(self):
        for process in self._processes:
            process.kill()
            process.wait()

    def start_daemons(self, group):
        """Return the listeners for the main network and the group of one `p2p run`. The first also has the consoles."""
        console = self.peer("run", "daemon", "--history", "all", "--group", group, "--events", "events")
        piped = self.peer("run", "piped", "--history", "all", "--events", "-")
        ours, theirs = pty.openpty()
        self.peer("run", "terminal", "--history", "all", stdin=theirs, stdout=theirs)
        main = Daemon(self, "")
        main.texts["console, piped"] = _text_lines(console.stdout)
        main.texts["console, terminal"] = _text_lines(os.fdopen(ours, "rb"))
        main.sinks["--events FILE"] = _json_lines(_tail(self.folder / "events")), View()
        main.others["--events -"] = events = _json_lines(piped.stdout)
        _BLOCKING.require(lambda: all(main.texts.values()) and events.items, "A console shows nothing")
        return main, Daemon(self, group)


def _collect(lines, parse):
    """Return a sink that gets the results of `parse` for each line, in the background."""
    sink = Sink()
    _BLOCKING.read(sink, (thing for line in lines for thing in parse(line)))
    return sink


def _json_lines(lines):
    return _collect(lines, lambda line: [json.loads(line)])


def _text_lines(lines):
    """Return a list that gets the text and the marks of each message or gap of a console."""
    shown = []

    def parse(line):
        text = _ESCAPE.sub("", line.decode(errors="replace"))
        if "were lost before" in text:
            shown.append(("GAP", set()))
        elif match := _MESSAGE_LINE.search(text):
            shown.append((match[2], {*re.findall(r"\w+", match[1])}))
        return []

    _collect(lines, parse)
    return shown


def _tail(path):
    _BLOCKING.require(path.exists, f"{path} is missing")
    with path.open("rb") as file:
        line = b""
        while True:
            line += file.readline()
            if line.endswith(b"\n"):
                yield line
                line = b""
            else:
                time.sleep(0.1)


class Daemon:
    """The main network or a group of a `p2p run`, as a listener.

    Attributes:
        sinks: The readers of its events, each with its view.
        texts: The readers of text.
        others: The events of other processes, whose cursors differ.
    """

    def __init__(self, commands, group):
        self.name, self._commands, self._group = "p2p run, group" if group else "p2p run", commands, group
        self.sinks, self.texts, self.others, self._event_ids = {}, {}, {}, {}
        _BLOCKING.require(self._is_ready, f"{self.name} has not joined")
        self.reference = self._events("after=0&own=1")
        self._follow("--after", 0, "--json")
        self._follow("--after", 0)
        self._get_events("after=0&topic=questions&topic=answers", View(topics=TALK))

    def finish(self):
        """Start the readers that come after the conversation."""
        middle, resumed = self.reference.items[len(self.reference.items) // 2 - 1].cursor, View(resumed=True)
        self._get_events("after=0", View())
        self._get_events(f"after={middle}", resumed)
        self._get_events("", resumed, {"Last-Event-ID": self._event_ids[middle]})
        self._get_events("last=1000", View())
        self._get_events("history=all", View(archive=True))
        self._follow("--after", middle, "--json", view=resumed)
        self._follow("--history", "all", "--json", view=View(archive=True))

    @property
    def received(self):
        """The number of items that this peer and the other processes all have."""
        others = [each.items for each in self.others.values()]
        return min(map(len, [self.reference.items, *self.texts.values(), *others]))

    def cells(self, replies):
        log = self.reference.items
        for name, (sink, view) in self.sinks.items():
            yield f"{self.name}: {name}", differences([*sink.items], expected(log, view, ""), view, replies)
        for name, sink in self.others.items():
            yield f"{self.name}: {name}", differences([each._replace(cursor=None) for each in sink.items], log, View())
        # Text has no mark for `replayed`, and only the length of bytes.
        wanted = [
            ("<binary" if isinstance(each.value, bytes) else each.text, each.marks - {"replayed"}) for each in log
        ]
        for name, shown in self.texts.items():
            yield f"{self.name}: {name}", [] if shown == wanted else [f"shows {shown}"]

    def _get(self, path, headers=()):
        connection = http.client.HTTPConnection("p2p")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect("daemon/control")
        connection.request("GET", f"/api/groups/{self._group}{path}" if self._group else path, headers=dict(headers))
        return connection.getresponse()

    def _is_ready(self):
        try:
            return self._get("/readyz").status == 200
        except OSError:
            return False

    def _events(self, query, headers=()):
        fields = {}

        def parse(line):
            name, _, value = line.decode().rstrip("\r\n").partition(":")
            if name or value:
                fields[name] = value.strip()
            elif "data" in fields:
                event = json.loads(fields["data"])
                self._event_ids.setdefault(event.get("cursor"), fields.get("id"))
                fields.clear()
                yield event

        return _collect(self._get(f"/api/events?{query}", headers), parse)

    def _get_events(self, query, view, headers=()):
        self.sinks[" ".join([f"GET /api/events?{query}", *headers])] = self._events(query, headers), view

    def _follow(self, *words, view=None):
        group = ["--group", self._group] if self._group else []
        output = self._commands.p2p("follow", "--data-dir", "daemon", *group, *words).stdout
        name = " ".join(map(str, ["p2p follow", *words]))
        if "--json" in words:
            self.sinks[name] = _json_lines(output), view or View()
        else:
            self.texts[name] = _text_lines(output)
