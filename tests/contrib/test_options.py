"""Tests for the options of the adapters."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.contrib.peer_options import PeerOptions, read_number
from twisted_p2p.contrib.redis_hosts import name_databases

KEY = "the key of the test site"


class PeerOptionTests(SynchronousTestCase):
    def test_text_from_the_environment_equals_the_clean_value(self) -> None:
        clean = PeerOptions.read(KEY, seeds=["a:1-2", "b:1-2"], port=range(1, 3))
        for seeds in "a:1-2,b:1-2", " a:1-2 , b:1-2,\r\n", "a:1-2 b:1-2", ["a:1-2", " b:1-2", ""]:
            self.assertEqual(PeerOptions.read(KEY, seeds=seeds, port=" 1-2\n"), clean)

    def test_blank_option_is_the_default(self) -> None:
        for name in "seeds", "port", "interface", "advertise", "network", "key_file", "buffered", "config":
            for blank in None, "", " \n":
                self.assertEqual(PeerOptions.read(KEY, **{name: blank}), PeerOptions.read(KEY))

    def test_buffered_is_a_flag_that_needs_no_peer_of_its_own(self) -> None:
        on, off = (PeerOptions.read(KEY, buffered=each) for each in ("True", "0"))
        self.assertEqual((on.buffered, off.buffered, on), (True, False, off))

    def test_invalid_option_is_refused_at_once(self) -> None:
        invalid = {"seeds": "a:x", "port": "70000", "interface": "a b", "advertise": "a:b", "network": "a b"}
        for name, value in {**invalid, "buffered": "maybe", "config": "fast", "key": "", "seed": "a:1"}.items():
            with self.assertRaises((TypeError, ValueError)):
                PeerOptions.read(KEY, **{name: value})
        self.assertRaises(ValueError, PeerOptions.read, key=KEY, key_file="key")
        self.assertRaises(ValueError, PeerOptions.read, KEY, seeds="a:1,b:2")

    def test_error_names_what_is_wrong_with_the_key(self) -> None:
        for options, text in (
            ({"key": KEY, "key_file": "key", "network": "site"}, "mutually exclusive"),
            ({"key": 10**20}, "key is required"),
            ({"key": ""}, "key is required"),
            ({"key_file": "key"}, "requires network"),
        ):
            self.assertIn(text, str(self.assertRaises(ValueError, PeerOptions.read, **options)))
        self.assertEqual(PeerOptions.read(key=KEY), PeerOptions.read(KEY))
        self.assertIsNone(PeerOptions.read(key="", key_file="key", network="site").key)

    def test_seed_must_be_text_with_a_port(self) -> None:
        for seeds in "a", [("a", 1)]:
            self.assertIn("range of ports", str(self.assertRaises(TypeError, PeerOptions.read, KEY, seeds=seeds)))

    def test_short_secret_is_accepted_only_on_the_default_interface(self) -> None:
        self.assertFalse(PeerOptions.read("dev").is_exposed)
        for option in {"seeds": "a:1"}, {"interface": "192.0.2.1"}, {"key": "dev"}:
            self.assertRaises(ValueError, PeerOptions.read, "dev", **option)

    def test_name_is_that_of_earlier_releases_and_reveals_no_part_of_the_key(self) -> None:
        options = PeerOptions.read(KEY)
        self.assertEqual(options.network, "workers-adf3ff3670f11b79")
        self.assertNotIn(options.key[:8], repr(options))

    def test_numbers_may_be_text(self) -> None:
        self.assertEqual([read_number("n", each, 7) for each in (" 100\n", "0.5", 0, "", None)], [100, 0.5, 0, 7, 7])
        for value in "many", "nan", -1, [1]:
            self.assertRaises(ValueError, read_number, "n", value, 7)


class RedisHostTests(SynchronousTestCase):
    def test_spellings_of_one_database_are_equal_and_differ_from_all_others(self) -> None:
        spellings = {
            "": ["redis://localhost", "redis://:pw@127.0.0.1:6379/0", ("::1", "6379"), {"host": "LOCALHOST"}],
            "tcp:6379/1": [
                " redis://[::1]/1/\n",
                "valkey://localhost/1",
                "redis:///1",
                "rediss://localhost/2?db=1",
                {"address": ("localhost", 6379), "db": "1"},
                {"address": "redis://localhost", "db": 1},
                {"address": "redis://localhost/1", "db": 2},
            ],
            "tcp:6380/0": ["redis://localhost:6380/", ["127.0.0.1", 6380], {"port": 6380}],
            "unix:/run/r.sock/0": ["unix:///run/r.sock", "unix:/var/run//r.sock?db=0", {"path": "/run/r.sock"}],
            "unix:/run/r.sock/3": ["unix:///run/r.sock?db=3"],
        }
        for name, entries in spellings.items():
            self.assertEqual(name_databases(entries), name.split())
        for blank in None, "", []:
            self.assertEqual(name_databases(blank), [])

    def test_remote_or_invalid_entry_is_refused_without_its_password(self) -> None:
        for entry in "redis://:hunter2@remote", "redis://:hunter2", "hunter2", None, {"sentinels": []}, ("remote", 1):
            error = self.assertRaises(ValueError, name_databases, ["redis://localhost", entry])
            self.assertNotIn("hunter2", str(error))
