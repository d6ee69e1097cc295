"""Tests for the access control files: accepted formats, and the errors for invalid files."""

import os
from pathlib import Path

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.systems import IS_WINDOWS, posix_only, write_secret
from twisted_p2p.core.links.access import KEYS_MAX, derive_key
from twisted_p2p.errors import AccessError
from twisted_p2p.store.access_files import MAX_FILE_BYTES, AccessFiles, read_keys, read_list
from twisted_p2p.system import machine

A, B = "a1" * 32, "b2" * 32
SECRET = b"0123456789abcdef" * 4


class FileCase(SynchronousTestCase):
    """Helpers for creating and reading access control files."""

    def file(self, data: bytes, mode: int = 0o600) -> Path:
        """Create a file with this content and mode."""
        return write_secret(Path(self.mktemp()).absolute(), data, mode)

    def logged(self, read: object, path: Path) -> str:
        """Return the text that is logged while `read` reads the file."""
        assert callable(read)
        with capturedLogs() as events:
            read(path)
        return "\n".join(map(formatEvent, events))

    def assert_refused(self, read: object, path: Path, *words: str, secret: bytes = b"") -> None:
        """Assert a one-line AccessError that contains the path and `words`, but not `secret`."""
        assert callable(read)
        error = self.assertRaises(AccessError, read, path)
        for word in (str(path), *words):
            self.assertIn(word, str(error))
        self.assertNotIn("\n", str(error))
        if secret:
            self.assertNotIn(secret.decode("latin-1"), str(error))


class KeyFileTests(FileCase):
    """Network key files."""

    def test_keys_are_read_in_order_in_any_encoding(self) -> None:
        """Comments, empty lines and the kind of line ending make no difference."""
        for data, keys in (
            (SECRET, [SECRET]),
            (SECRET + b"\n", [SECRET]),
            (b"# ours\r\n\r\n  " + SECRET + b" \r\n" + SECRET[::-1] + b"\r\n", [SECRET, SECRET[::-1]]),
            (b"a pass phrase # of many words", [b"a pass phrase # of many words"]),
            (b"# ours\r" + SECRET + b"\r" + SECRET[::-1], [SECRET, SECRET[::-1]]),
            (b"\xef\xbb\xbf" + SECRET + b"\xc2\xa0\n\xef\xbb\xbf" + SECRET[::-1], [SECRET, SECRET[::-1]]),
            (("# ours\r\n" + SECRET.decode() + "\r\n").encode("utf-16"), [SECRET]),
            (b"x" * 16, [b"x" * 16]),
            (b"\n".join(b"%032d" % n for n in range(KEYS_MAX)), [b"%032d" % n for n in range(KEYS_MAX)]),
        ):
            self.assertEqual(read_keys(self.file(data)), keys)

    def test_invalid_key_file_is_refused_without_quoting_it(self) -> None:
        """Covers missing, short and too many keys, and non-printable characters."""
        for data, *words in (
            (b"", "no key", machine.MAKE_KEY_COMMAND),
            (b"# only this\n\n", "no key"),
            (b"\n" + b"x" * 15, "line 2", "16 characters", machine.MAKE_KEY_COMMAND),
            (SECRET + b"\x1b", "line 1", "printable ASCII"),
            (SECRET.decode().encode("utf-16-le"), "UTF-16 without a byte order mark"),
            (b"Our network key, of June\n" + SECRET, "line 1", "several words next to another key"),
            ("geheime Schlüssel sind lang".encode(), "line 1", "printable ASCII"),
            (b"\n".join([SECRET] * (KEYS_MAX + 1)), f"{KEYS_MAX + 1} keys", f"{KEYS_MAX}"),
        ):
            self.assert_refused(read_keys, self.file(data), *words, secret=data.strip()[:12])

    def test_key_appended_without_newline_is_refused_on_reload(self) -> None:
        """At the first start the old key is unknown, so only a warning is possible."""
        known = [derive_key(SECRET, "p2p")]
        new = b"5" * 64
        for data in (SECRET + new, new + SECRET):
            path = self.file(data + b"\n")
            self.assert_refused(lambda path: read_keys(path, "p2p", known), path, "line 1", "each key on its own line")
            self.assertEqual(read_keys(path, "other", known), [data])
            self.assertIn(f"{path}, line 1 is read as one key", self.logged(read_keys, path))
        self.assertEqual(read_keys(self.file(SECRET + b"\n" + new), "p2p", known), [SECRET, new])
        self.assertEqual(self.logged(read_keys, self.file(SECRET)), "")

    @posix_only("Windows has access lists instead of modes: see test_win_acl")
    def test_world_accessible_key_file_is_refused_with_chmod_advice(self) -> None:
        for mode in (0o604, 0o644, 0o601, 0o777):
            path = self.file(SECRET, mode)
            self.assert_refused(read_keys, path, "Other users can read", f"chmod 600 {machine.quoted(str(path))}")
        for mode in (0o600, 0o400):
            self.assertEqual(read_keys(self.file(SECRET, mode)), [SECRET])

    def test_oversized_key_file_or_list_is_refused(self) -> None:
        path = self.file(b"")
        os.truncate(path, MAX_FILE_BYTES + 1)
        for read in (read_keys, read_list):
            self.assert_refused(read, path, "exceeds the limit of 16 MiB")

    def test_missing_file_or_directory_is_refused_with_the_cause(self) -> None:
        missing = Path(self.mktemp()).absolute()
        self.assert_refused(read_keys, missing, "No such file")
        missing.mkdir()
        self.assert_refused(read_keys, missing, "Permission denied" if IS_WINDOWS else "Is a directory")


class ListFileTests(FileCase):
    """Allow and deny lists."""

    def test_ids_addresses_and_ranges_are_parsed(self) -> None:
        """Covers IPv4, IPv6 and trailing comments."""
        path = self.file(
            f"# friends\n{A}\n {B.upper()} # Bob\n\n192.0.2.7\n198.51.100.0/24\n2001:db8::/32 #\n::1\nfe80::1\n"
            "::ffff:203.0.113.0/120\n".encode(),
            mode=0o644,
        )
        found = read_list(path)
        for peer, host in (
            (A, ""),
            (B, "10.0.0.1"),
            ("", "192.0.2.7"),
            ("", "::ffff:192.0.2.7"),
            ("", "198.51.100.255"),
            ("", "2001:db8:1::2"),
            ("", "2001:db8::1%eth0"),
            ("", "::1"),
            ("", "203.0.113.9"),
            ("", "fe80::1%eth0"),
        ):
            self.assertTrue(found.matches(peer, host), (peer, host))
        for peer, host in (
            ("c3" * 32, "192.0.2.8"),
            ("", "198.51.101.0"),
            ("", "2001:db9::"),
            ("", "203.0.114.0"),
            ("", "peer.example"),
            ("", ""),
        ):
            self.assertFalse(found.matches(peer, host), (peer, host))

    def test_empty_list_matches_nothing_and_logs_a_warning(self) -> None:
        path = self.file(b"# nobody 192.0.2.1\n")
        self.assertFalse(read_list(path).matches(A, "192.0.2.1"))
        self.assertIn(f"{path} lists no peers or addresses", self.logged(read_list, path))
        self.assertEqual(self.logged(read_list, self.file(A.encode())), "")

    def test_list_is_read_in_any_encoding_and_line_ending(self) -> None:
        text = "# whom we do not want: Zoë\n192.0.2.7\n"
        for data in (
            text.replace("\n", "\r").encode(),
            text.replace("\n", "\r\n").encode(),
            b"\xef\xbb\xbf" + text.encode(),
            text.encode("utf-16"),
            text.encode("cp1252"),
        ):
            self.assertTrue(read_list(self.file(data)).matches("", "192.0.2.7"), data)
        self.assert_refused(read_list, self.file(text.encode("utf-16-le")), "UTF-16 without a byte order mark")

    def test_invalid_line_is_reported_by_number_and_escaped(self) -> None:
        """The quoted text cannot control a terminal."""
        for line in (b"peer.example", b"192.0.2.7/24", b"192.0.2.256", b"a1" * 31, b"10.0.0.1, ::1"):
            self.assert_refused(read_list, self.file(b"# x\n" + line), "line 2", line.decode(), "64 hex digits")
        error = self.assertRaises(AccessError, read_list, self.file(b"\x1b[2J\xff\r\x85" + b"x" * 500))
        self.assertTrue(str(error).isprintable())
        self.assertLess(len(str(error)), 400)


class AccessFilesTests(FileCase):
    """The rules that result from the three files together."""

    def test_without_files_every_peer_is_admitted(self) -> None:
        files = AccessFiles()
        self.assertFalse(files)
        access = files.read("p2p")
        self.assertEqual((access.keys, access.allow, access.has_lists), ((), None, False))
        self.assertTrue(access.may_connect("", "192.0.2.1"))

    def test_all_three_files_are_applied(self) -> None:
        """Keys are derived for this network, and an empty allow file admits no peer."""
        files = AccessFiles(self.file(SECRET), self.file(b""), os.fspath(self.file(A.encode())))
        self.assertTrue(files)
        access = files.read("p2p")
        self.assertEqual(access.keys, (derive_key(SECRET, "p2p"),))
        self.assertFalse(access.may_connect("", "192.0.2.1"))
        self.assertTrue(access.deny.matches(A, ""))
        self.assertNotIn(SECRET.decode(), repr(files) + repr(access))

    def test_relative_path_survives_change_of_working_directory(self) -> None:
        """An unresolvable path fails at once."""
        path = self.file(b"192.0.2.1")
        files = AccessFiles(deny=os.path.relpath(path))
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir("/")
        self.assertFalse(files.read("p2p").may_connect("", "192.0.2.1"))
        error = self.assertRaises(AccessError, AccessFiles, "~nobody-of-that-name/key")
        self.assertIn("there is no user", str(error))
