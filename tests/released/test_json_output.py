"""The commands still print the released fields with `--json`. Only add to these lists.

`test_surface.py` pins the declared types of the HTTP API. These tests read what the commands print, which includes
fields that no type declares, and those that a command adds itself.
"""

import contextlib
import json
import time
from pathlib import Path
from unittest import mock

from tests.cli.test_entrypoint import PARSER, MemoryControlClient
from tests.cli.test_folder_commands import FolderCommandCase
from tests.cli.test_one_off import BlockingPeer, OneOffCase
from tests.released.test_keys import run_command
from twisted_p2p.cli import one_off, temporary_peer, tunnel_commands
from twisted_p2p.cli.client import ControlClient, RequestRejected
from twisted_p2p.cli.entrypoint import COMMANDS
from twisted_p2p.cli.join_diagnosis import check_steps
from twisted_p2p.cli.stdio import Screen
from twisted_p2p.core.actions import Banned
from twisted_p2p.core.invitation import Invitation
from twisted_p2p.nodes.node import internals_of
from twisted_p2p.store.bans import BansFile
from twisted_p2p.store.datadir import DataDir
from twisted_p2p.system import machine
from twisted_p2p.web.group_keeper import GroupKeeper
from twisted_p2p.web.monitor.overview import NodeOverview

FIELDS = {
    "ask --to": "answer binary nick peer",
    "bans": "reason until whom",
    "connect --listen": "address event peer warning",
    "doctor": "check do ok text",
    "doctor --join": "check do ok text",
    "expel": """
        expelled expelled.enforces expelled.kind expelled.name expelled.online expelled.peer invitations not_enforcing
        cut_off sent
    """,
    "fetch --list": """
        conflicts deleted entries entries.modified entries.path entries.size entries.type failed folder lacked_room name
        path publisher skipped transferred unchanged unconfirmed version warnings written
    """,
    "fetch ABSENT": "error not_found",
    "fetch FILE": "done path peers size",
    "fetch FOLDER": """
        conflicts deleted done entries failed folder lacked_room name path peers publisher size skipped transferred
        unchanged unconfirmed version warnings written
    """,
    "fetch INVITATION": "done path peers size",
    "follow --after": "at binary cursor epoch event id message nick peer seq time title topic",
    "forget": "removed",
    "group join": "ephemeral error members name private state unreachable",
    "group leave": "discarded heard nick others peer rejoins",
    "group list": "ephemeral error members name private state unreachable",
    "id": "peer",
    "invite NAME": "addresses founder kind line",
    "leave": "discarded heard nick others peer",
    "members": "enforces kind name online peer",
    "members --accept": "accepted",
    "peers": "about address behind hops neighbour nick peer reachable self state trip warnings",
    "reload": "allowed changed denied ended keys",
    "send": "has id lost of silent waiting",
    "serve": "allow event peer warning",
    "serve --standalone": "allow event invitation peer warning",
    "set": "id",
    "share": "file name path size",
    "share --dry-run": "files name paths size",
    "share --once FILE": "executable file invitation modified name private size verified",
    "share --once FOLDER": "folder invitation name private size verified",
    "share --wait-all": "file has name new of size waiting",
    "share COPY": "path served status.confirmed status.error status.failed status.skipped status.updated watch",
    "share FILE": "file name size",
    "share FOLDER": "files folder name publisher signature size version",
    "share LISTING": """
        aliases durable exclude exclude_from files folder gitignore name path publisher signature size status
        status.confirmed status.error status.failed status.skipped status.updated version watch
    """,
    "status": """
        address banned_senders behind fetches followed group groups in kept log_since member_list neighbours network
        nick out page peer peers port_mapping reachable reached ready rejected relay_rate relayed relays reply_streams
        reply_streams.abandoned reply_streams.open running_fetches since span trip tunnels unsent upload_limit warnings
        consumer_count consumers
    """,
    "unset": "deleted",
    "unshare FILE": "file",
    "unshare FOLDER": "folder",
    "upload-rate": "rate",
    "watch": "key peer value",
}
"""For each form of a command, the fields of all its lines. `a.b` is the field `b` of the object or objects in `a`."""


def fields_of(values):
    """Yield the fields of some JSON objects, in the notation of `FIELDS`."""
    for value in values:
        for name, inner in value.items() if isinstance(value, dict) else ():
            yield name
            yield from (f"{name}.{each}" for each in fields_of(inner if isinstance(inner, list) else [inner]))


def check_fields(case, form, output):
    """Fail unless the JSON lines of `output` have every pinned field of this form of a command."""
    printed = {*fields_of(map(json.loads, output.splitlines()))}
    case.assertEqual((form, sorted({*FIELDS[form].split()} - printed)), (form, []))


class StreamingClient(MemoryControlClient):
    """Also accepts the argument with which the tunnel commands read events."""

    def events(self, path, value=None, outlasts_stalls=False):
        return super().events(path, value)


class CommandTests(FolderCommandCase):
    def check(self, form, *arguments, peer=None):
        """Run a command, and interrupt it if it does not end. Words in capitals only tell the forms apart."""
        words = [word for word in form.split() if not word.isupper()]
        with contextlib.suppress(KeyboardInterrupt):
            self.run_p2p(*words, *map(str, arguments), "--json", peer=peer)
        check_fields(self, form, self.printed())

    def test_every_command_that_prints_json_is_pinned(self):
        """`get` prints only the user's data, and `run` and `archive` have no `--json`."""
        self.assertEqual({form.split()[0] for form in FIELDS}, {*COMMANDS} - {"get", "run", "archive"})

    def test_inspection_and_administration(self):
        self.overview.start()
        self.network.advance(15)
        for form in "status", "peers", "doctor", "reload", "upload-rate", "leave":
            self.check(form)

    def test_commands_without_a_running_peer(self):
        folder = Path(self.mktemp()).resolve()
        check_fields(self, "id", run_command("id", "--create", "--data-dir", str(folder), "--json")[1])
        BansFile(DataDir.bans_path(folder)).write([Banned("192.0.2.7", time.time() + 3_600, "flooding")])
        self.check("bans", peer=ControlClient(folder))
        steps = [*check_steps("192.0.2.7:5050", "p2p", None, 0)]
        with mock.patch("twisted_p2p.cli.join_diagnosis.try_join", return_value=steps):
            check_fields(self, "doctor --join", run_command("doctor", "--join", "192.0.2.7:5050", "--json")[1])

    def test_messages_and_requests(self):
        self.bob.on_direct(lambda direct: b"bytes")
        self.check("send", "text")
        self.check("ask --to", "bob", "text")
        self.network.result(self.bob.broadcast(b"bytes", "topic"))
        self.network.settle()
        self.check("follow --after", 0)

    def test_dictionary_commands_keep_their_json_fields(self):
        self.check("set", "scores", "ann", "text")
        self.run_p2p("get", "scores", "--json")
        self.assertEqual(json.loads(self.printed()), {"ann": "text"})
        self.check("watch", "scores")
        self.check("unset", "scores", "ann")
        self.check("forget", "scores")

    def test_member_commands_keep_their_json_fields(self):
        self.check("invite NAME", "carl", "--yes")
        self.check("members")
        self.check("members --accept")
        self.check("expel", "bob")

    def test_group_commands_keep_their_json_fields(self):
        peer = MemoryControlClient(self.network, self.overview)
        peer._owner.groups = GroupKeeper(self.overview, {})
        peer._owner.groups.start()
        self.check("group join", "team", peer=peer)
        self.check("group list", peer=peer)
        self.check("group leave", "team", peer=peer)

    def test_file_commands_keep_their_json_fields(self):
        file = self.source / "a.txt"
        self.check("share FILE", file, "--topic", "files")
        self.check("share")
        ann, self.overview = self.overview, NodeOverview(self.bob, self.network.world.seconds)
        self.check("fetch FILE", "a.txt", self.target)
        self.overview = ann
        self.check("share --wait-all", file)
        self.check("unshare FILE", file)

    def test_folder_commands_keep_their_json_fields(self):
        self.check("share --dry-run", self.source)
        self.check("share FOLDER", self.source)
        self.run_p2p("share", "--json")
        check_fields(self, "share LISTING", self.printed())
        ann, self.overview = self.overview, NodeOverview(self.bob, self.network.world.seconds)
        self.check("fetch --list", "project")
        self.check("fetch FOLDER", "project", self.target)
        self.check("share COPY")
        with self.assertRaises(RequestRejected):
            self.check("fetch ABSENT", f"other@{self.ann.peer}", self.target.with_name("other"), "--timeout", 1)
        check_fields(self, "fetch ABSENT", self.printed())
        self.overview = ann
        self.check("unshare FOLDER", "project")

    def test_tunnels(self):
        self.patch(machine, "SOCKETS_MAX", 0)  # The simulated reactor has no sockets to count.
        self.ann.invite(name="carl")  # An open network cannot serve a tunnel to all peers.
        peer = StreamingClient(self.network, self.overview)
        self.check("serve", "web", 80, "--allow-all", peer=peer)
        self.patch(internals_of(self.ann).tunnel_manager().sockets, "listen", mock.MagicMock())
        self.check("connect --listen", 8000, self.bob.peer, "web", peer=peer)
        screen, options = Screen.of(self.out, self.err, None, {}), PARSER.parse_args(["serve", "ssh", "22", "--json"])
        self.assertRaises(KeyboardInterrupt, tunnel_commands.serve, peer, screen, options, "p2p:invitation")
        check_fields(self, "serve --standalone", self.printed())


class OneOffTests(OneOffCase):
    def test_sender(self):
        def confirm(*_):
            one_off._report_outcome(sender, "")
            return "p2p:invitation"

        for form, path in ("share --once FILE", self.source / "a.txt"), ("share --once FOLDER", self.source):
            sender = BlockingPeer(self.network, self.ann)
            with mock.patch.multiple(temporary_peer, start_server=lambda *_, peer=sender: peer, invite=confirm):
                check_fields(self, form, run_command("share", "--once", str(path), "--json")[1])

    def test_receiver(self):
        self.offer("a.txt")
        download, invitation = one_off._download, Invitation([("192.0.2.7", 1)], one_off.NETWORK, bytes(32)).line()
        with mock.patch.multiple(
            one_off,
            Network=mock.MagicMock(),
            _download=lambda _, sender, *rest: download(self.receiver, self.ann.id[:16], *rest),
            _report_outcome=lambda *_: "",
        ):
            check_fields(self, "fetch INVITATION", run_command("fetch", invitation, f"{self.inbox}/", "--json")[1])
