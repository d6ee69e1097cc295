"""Tests for the argument `network_key`."""

from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AccessError
from twisted_p2p.core.links.access import KEYS_MAX, derive_key
from twisted_p2p.net.access_rules import NetworkAdmission
from twisted_p2p.settings import Settings

KEY = "hunter2-0123456789abcdef"


class GivenKeyTests(SynchronousTestCase):
    def test_key_is_read_like_a_file_and_survives_a_reload(self) -> None:
        for given in KEY, KEY.encode(), f"\ufeff {KEY}\r\n", f'# ours\n"{KEY}"':
            self.assertEqual(
                NetworkAdmission(Settings(network_key=given)).read().keys, (derive_key(KEY.encode(), "p2p"),)
            )

    def test_repr_hides_the_key(self) -> None:
        settings = Settings(network_key=KEY)
        shown = settings, attrs.asdict(settings, recurse=False), vars(NetworkAdmission(settings))
        self.assertNotIn("hunter2", repr(shown))

    def test_invalid_key_is_refused_and_not_quoted(self) -> None:
        for given in "", " ", "hunter2", f"{KEY}é", KEY.encode() + b"\0\xff", f"{KEY}\n" * (KEYS_MAX + 1):
            self.assertNotIn("hunter2", str(self.assertRaises(AccessError, Settings, network_key=given)))
        self.assertNotIn("hunter2", str(self.assertRaises(TypeError, Settings, network_key=Path(KEY))))
        self.assertRaises(ValueError, Settings, network_key=KEY, network_key_file="key")
