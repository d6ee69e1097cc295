"""Tests for the keyword arguments that all peer constructors share."""

import inspect
import os
import socket
import typing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p import AsyncNetwork, Network, Node
from twisted_p2p.core.config import LAN
from twisted_p2p.errors import BadAddress
from twisted_p2p.settings import PeerSettings, Settings, read_interface

PEERS: tuple[Any, ...] = (Network, AsyncNetwork, Node)


class SettingsTests(SynchronousTestCase):
    """`Network`, `AsyncNetwork` and `Node` accept the same arguments."""

    def test_signature_lists_each_argument_with_type_and_default(self) -> None:
        for peer in PEERS:
            parameters = inspect.signature(peer).parameters
            for name, kind in typing.get_type_hints(PeerSettings).items():
                self.assertEqual(parameters[name].kind, inspect.Parameter.KEYWORD_ONLY)
                self.assertEqual(parameters[name].annotation, kind)
            self.assertEqual(parameters["network"].default, "p2p")
            self.assertIs(parameters["config"].default, LAN)
            self.assertNotIn("settings", parameters)
            self.assertLessEqual(PeerSettings.__annotations__.keys(), typing.get_type_hints(peer.__init__).keys())

    def test_constructor_docstring_describes_each_argument(self) -> None:
        for peer in (Network, Node):
            documented = inspect.getdoc(peer.__init__) or ""
            for name in PeerSettings.__annotations__:
                self.assertRegex(documented, rf"(?m)^    (\w+, )*{name}(, \w+)*: ")
            self.assertNotIn("settings: ", documented)

    def test_unknown_argument_is_refused_with_list_of_valid_names(self) -> None:
        self.assertIn("genesis", str(self.assertRaises(TypeError, Network, genisis=True)))
        self.assertRaises(TypeError, Network, interface=1)

    def test_invalid_config_or_path_raises_type_error_naming_the_argument(self) -> None:
        for peer in (Network, AsyncNetwork):
            error = str(self.assertRaises(TypeError, peer, config="LAN"))
            self.assertRegex(error, r"^config must be a profile, such as twisted_p2p\.LAN .{,80}, not 'LAN'\.$")
            for name in ("data_dir", "network_key_file", "allow_file", "deny_file"):
                error = str(self.assertRaises(TypeError, peer, **{name: 5}))
                self.assertEqual(error, f"{name} must be a path (str or Path), not 5.")

    def test_lan_replaces_loopback_with_all_interfaces_and_keeps_other_addresses(self) -> None:
        for given, interface, finds_address in (
            (PeerSettings(), "127.0.0.1", False),
            (PeerSettings(lan=True), "0.0.0.0", True),
            (PeerSettings(lan=True, advertise="h:7"), "0.0.0.0", False),
        ):
            settings = Settings.read(given, interface="127.0.0.1")
            self.assertEqual((settings.interface, settings.finds_address), (interface, finds_address))
        for host in ("localhost", "::1", "0.0.0.0"):
            self.assertTrue(Settings.read(PeerSettings(lan=True), interface=host).finds_address)
        self.assertTrue(Settings.read(PeerSettings(), interface="0.0.0.0").finds_address)
        self.assertEqual(Settings.read(PeerSettings(lan=True), interface="192.0.2.7").interface, "192.0.2.7")

    def test_relative_paths_are_resolved_at_construction(self) -> None:
        here = os.getcwd()
        self.addCleanup(os.chdir, here)
        names = ("data_dir", "network_key_file", "allow_file", "deny_file")
        given = PeerSettings(**{name: Path("a") / name for name in names})  # type: ignore[typeddict-item]
        settings = Settings.read(given, interface="::1")
        os.chdir("/")
        for name in names:
            self.assertEqual(getattr(settings, name), os.path.join(here, "a", name))

    def test_validated_settings_can_be_validated_again(self) -> None:
        """A restart passes them to the constructor again."""
        given = PeerSettings(advertise="h:7", join=["a:1", ("b", 2)], about={"nick": "ann"}, genesis=True)
        settings = Settings.read(given, interface="::1", port="80")
        self.assertEqual(settings, Settings(**attrs.asdict(settings, recurse=False)))
        self.assertEqual((settings.advertise, settings.join, settings.port), (("h", 7), [("a", 1), ("b", 2)], 80))


class InterfaceNameTests(SynchronousTestCase):
    """The name of an interface stands for one of its addresses."""

    def read(self, name: str, *hosts: str) -> str:
        entries = [
            SimpleNamespace(family=socket.AF_INET6 if ":" in host else socket.AF_INET, address=host) for host in hosts
        ]
        return read_interface(name, lambda: {"Ethernet 2": entries})

    def test_ipv4_is_preferred_to_ipv6(self) -> None:
        self.assertEqual(self.read("Ethernet 2", "2001:db8::1", "192.0.2.1", "192.0.2.2"), "192.0.2.1")
        self.assertEqual(self.read("Ethernet 2", "fe80::1%7", "2001:db8::1"), "2001:db8::1")

    def test_interface_without_a_usable_address_is_an_error(self) -> None:
        self.assertIn("no usable IP address", str(self.assertRaises(BadAddress, self.read, "Ethernet 2", "fe80::1%7")))

    def test_other_names_are_host_names(self) -> None:
        self.assertEqual(self.read("peer.example", "192.0.2.1"), "peer.example")
