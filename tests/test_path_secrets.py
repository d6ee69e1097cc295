"""No error shows a secret that was given in place of a path."""

import contextlib
import io
import os
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

from twisted.internet.testing import MemoryReactorClock

from tests.cli.test_entrypoint import CommandCase
from tests.run.test_redaction import LINE, command_error, run_error
from tests.systems import posix_only
from twisted_p2p import AccessError, DataDirError, FileError, MonitoredNode, Node
from twisted_p2p.cli import offline_bans
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.cli.stdio import CommandLineError
from twisted_p2p.nodes.archive.drivers import driver_of
from twisted_p2p.settings import Settings
from twisted_p2p.store.path_validation import BadPath, full_path, shown_path

CREDENTIALS = LINE, f"Join us: {LINE.upper()}\n", f"p2p:\n{LINE[4:]}", "postgresql://ann:Wq7zKx2hunter@db/shop"
"""Secrets that cannot be meant as a path."""
KEYS = (
    "5f0c9a7be1d34862" * 4 + "\n",
    LINE[4:],
    "Zk3_x9Qv-7LmT2aWc8RbY5nHd1JsE6uP",
    "q8Zr/T2mXw+5vLk9/Hc3NbY7dFj1Gs4PaU6eWo0iKxM=",
)
"""Secrets that are also valid names, so that a program may create a file of that name."""
SECRETS = CREDENTIALS + KEYS


class SecretCase(CommandCase):
    """Runs in an empty working directory."""

    def setUp(self) -> None:
        super().setUp()
        self.folder = Path(self.mktemp()).resolve()
        self.folder.mkdir()
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)

    def assert_hidden(self, secret: str, text: str) -> None:
        self.assertNotEqual(text, "")
        pieces = [secret[start : start + 8].lower() for start in range(len(secret) - 7)]
        self.assertEqual([piece for piece in pieces if piece in text.lower()], [], text)

    def assert_refused(self, secrets: tuple[str, ...], kind: Any, call: Callable[[str], object]) -> None:
        """Check that `call` raises `kind` for each secret, and that no chained exception shows the secret either."""
        for secret in secrets:
            error = self.assertRaises(kind, call, secret)
            self.assert_hidden(secret, "".join(traceback.format_exception(type(error), error, None, limit=0)))


class ArgumentTests(SecretCase):
    """The arguments of the Python API."""

    def test_access_file_that_is_a_secret_is_not_shown(self) -> None:
        for name in ("network_key_file", "allow_file", "deny_file"):
            self.assert_refused(SECRETS, AccessError, lambda secret, name=name: self.start(**{name: secret}))

    def start(self, **settings: Any) -> None:
        node = Node(MemoryReactorClock(), genesis=True, **settings)
        node.startService()
        node.stopService()

    def test_data_directory_is_not_named_after_a_credential(self) -> None:
        self.assert_refused(CREDENTIALS, DataDirError, lambda secret: self.start(data_dir=secret))
        self.assertEqual(os.listdir(), [])

    def test_secret_of_the_wrong_type_is_not_shown(self) -> None:
        self.assert_refused((LINE, KEYS[0]), TypeError, lambda secret: Settings(network_key_file=[secret]))
        self.assert_refused((LINE,), TypeError, lambda secret: self.ann.unshare(Path(secret)))

    def test_token_file_or_web_folder_that_is_a_secret_is_not_shown(self) -> None:
        def serve(**paths: str) -> None:
            MonitoredNode(MemoryReactorClock(), self.ann, web_port=0, **paths)

        self.assert_refused(SECRETS, AccessError, lambda secret: serve(web_token_file=secret))
        self.assert_refused(SECRETS, ValueError, lambda secret: serve(web_folder=secret))

    def test_shared_path_that_is_a_secret_is_not_shown(self) -> None:
        def share(path: Any, **options: Any) -> None:
            self.network.result(self.ann.share(path, **options))

        (self.folder / "file").write_bytes(b"x")
        self.assert_refused(SECRETS, FileError, share)
        self.assert_refused(SECRETS, FileError, lambda secret: share(secret, watch=True))
        self.assert_refused(SECRETS, (FileError, ValueError), lambda secret: share(self.folder, exclude_from=secret))
        self.assert_refused(SECRETS, ValueError, self.ann.unshare)

    def test_download_is_not_named_after_a_credential(self) -> None:
        Path("folder").mkdir()
        Path("folder/file").write_bytes(b"x")
        for path in ("folder", "folder/file"):
            shared = self.network.result(self.ann.share(path))
            self.assert_refused(
                CREDENTIALS, FileError, lambda to, it=shared: self.network.result(self.bob.fetch(it, to))
            )
        self.assertEqual(os.listdir(), ["folder"])

    def test_database_is_not_named_after_an_invitation(self) -> None:
        self.assert_refused((LINE,), BadPath, lambda secret: driver_of(f"sqlite:///{secret}"))

    def test_invalid_path_does_not_show_a_key(self) -> None:
        self.assert_refused(KEYS, BadPath, lambda secret: full_path("\0".join(secret)))
        self.assert_refused(KEYS[:2], BadPath, lambda secret: full_path(f"~{secret}/x"))


class OptionTests(SecretCase):
    """The options of the commands. `tests/run/test_redaction.py` covers invitations and passwords."""

    def test_key_as_configuration_file_or_application_is_not_shown(self) -> None:
        for key in KEYS:
            self.assert_hidden(key, run_error(["--config", key]))
            self.assert_hidden(key, run_error(["--app", key]))

    def test_key_that_selects_the_peer_is_not_shown(self) -> None:
        key = KEYS[0].strip()
        self.assert_hidden(key, command_error(["status", "--config", key]))
        self.assert_hidden(key, command_error(["status", "--data-dir", key]))
        with contextlib.redirect_stderr(io.StringIO()) as printed:
            offline_bans.main([key])
        self.assert_hidden(key, printed.getvalue())

    def test_key_as_file_to_send_or_share_is_not_shown(self) -> None:
        self.assert_refused(KEYS[:1], CommandLineError, lambda key: self.run_p2p("send", "--binary", key))
        self.assert_refused(KEYS[:1], RequestRejected, lambda key: self.run_p2p("share", key))
        self.assert_refused(KEYS[:1], RequestRejected, lambda key: self.run_p2p("share", "--watch", key))


class OrdinaryPathTests(SecretCase):
    """Paths that only resemble a secret."""

    def test_ordinary_missing_path_is_shown(self) -> None:
        for path in ("run/secrets/p2p_network_key", "IMG_2024_holiday_in_the_mountains/day-1.jpg", "p2p:5050"):
            self.assertEqual(shown_path(self.folder / path), str(self.folder / path))

    @posix_only("a name cannot contain a colon on Windows")
    def test_new_path_that_only_has_the_prefix_of_an_invitation_is_accepted(self) -> None:
        for name in ("P2P: Internationalization.pdf", "p2p:productioneuropewest1", "libp2p:" + "c4fe27db" * 4):
            self.assertEqual(full_path(name), str(self.folder / name))

    def test_existing_folder_with_a_name_like_a_key_is_shown(self) -> None:
        folder = self.folder / KEYS[0].strip()
        folder.mkdir()
        self.assertEqual(shown_path(folder / "missing"), str(folder / "missing"))
        self.assertEqual(shown_path(folder / folder.name), str(folder / "<redacted>"))

    @posix_only("a name cannot contain a colon on Windows")
    def test_existing_folder_that_is_named_after_an_invitation_stays_usable(self) -> None:
        """Earlier releases created such data directories."""
        (self.folder / LINE).mkdir()
        self.assertEqual(Settings(data_dir=LINE).data_dir, str(self.folder / LINE))
        self.assertEqual(full_path(f"{LINE}/new"), str(self.folder / LINE / "new"))
