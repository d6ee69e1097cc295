"""Tests for deferred annotations: the package's own, and an application's that name what only type checkers import."""

import dataclasses
import inspect
from typing import TYPE_CHECKING, TypedDict, get_type_hints

from twisted.trial.unittest import SynchronousTestCase

import twisted_p2p
from twisted_p2p.nodes.codec.records import convert_record
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.threaded.tunnels import _check_handler

if TYPE_CHECKING:
    from decimal import Decimal
    from socket import socket


class Price(TypedDict):
    amount: Decimal


@dataclasses.dataclass
class Order:
    price: Price


class DeferredAnnotationTests(SynchronousTestCase):
    def test_record_with_a_typed_dict_is_sent(self):
        self.assertEqual(convert_record(Order({"amount": 1})), {"price": {"amount": 1}})

    def test_tunnel_handler_is_checked_by_its_parameters(self):
        def handle(sock: socket, peer: str) -> None: ...

        _check_handler(handle, "handler(sock, peer)", 2, False)
        self.assertRaises(TypeError, _check_handler, handle, "handler(sock)", 1, False)


class PublicAnnotationTests(SynchronousTestCase):
    def test_hints_of_every_public_name_and_member_can_be_evaluated(self):
        """Validators and generators call `get_type_hints`, which fails for a name that the module does not import."""
        public = {name: getattr(twisted_p2p, name) for name in twisted_p2p.__all__} | {"MemoryNetwork": MemoryNetwork}
        for name, kind in [*public.items()]:
            for key, member in inspect.getmembers_static(kind) if inspect.isclass(kind) else ():
                if key == "__init__" or not key.startswith("_"):
                    public[f"{name}.{key}"] = member.fget if isinstance(member, property) else member
        failed = {}
        for name, each in public.items():
            if (inspect.isclass(each) or inspect.isfunction(each)) and each.__module__.startswith("twisted_p2p"):
                try:
                    get_type_hints(each)
                except (NameError, TypeError) as error:
                    failed[name] = str(error)
        self.assertIn("Network.fetch", public)
        self.assertEqual(failed, {})
