"""Tests for an application's annotations that name something which it imports only for type checking.

This module must not import `annotations` from `__future__`, which would turn them into strings.
"""

import dataclasses
from typing import TYPE_CHECKING, TypedDict

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.nodes.codec.records import convert_record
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
