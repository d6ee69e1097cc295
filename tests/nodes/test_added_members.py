"""Subclasses that were written for release 1.2.0 may use any name that the peer classes have gained since."""

from __future__ import annotations

import ast
import inspect
import json
from typing import Any

from twisted.application.service import Service
from twisted.trial.unittest import SynchronousTestCase

from tests.pages.api import INTERNAL, members_of
from tests.syntaxtrees import nodes_of
from tests.test_layers import ROOT, modules_below
from twisted_p2p import AsyncNetwork, Network, Node, NotRunning
from twisted_p2p.nodes.added_members import ADDED_TO_NETWORKS, ADDED_TO_NODE
from twisted_p2p.testing import MemoryNetwork
from twisted_p2p.web.monitor.overview import NodeOverview

CLASSES = Network, AsyncNetwork, Node


def added_to(peer_class: type) -> set[str]:
    """Return the public names of the class and its instances that release 1.2.0 lacked."""
    surface = json.loads((ROOT / "tests/released/1.2.0/surface.json").read_text(encoding="utf-8"))
    old = surface["names"][f"twisted_p2p.{peer_class.__name__}"]
    instance = MemoryNetwork().node(start=False) if peer_class is Node else peer_class()
    names = {name for name in dir(instance) if not name.startswith("_")}
    return names - {*old["methods"], *old["attributes"], *(dir(Service) if peer_class is Node else ())}


class AddedMemberTests(SynchronousTestCase):
    """Each test covers every added name, including those of future changes."""

    def test_every_added_name_beyond_the_closed_lists_is_a_documented_method(self) -> None:
        self.assertEqual((len(ADDED_TO_NODE), len(ADDED_TO_NETWORKS)), (16, 14), "These lists are closed.")
        for peer_class in CLASSES:
            listed = ADDED_TO_NODE if peer_class is Node else ADDED_TO_NETWORKS
            self.assertLessEqual({"id", "peers"}, added_to(peer_class))
            for name in added_to(peer_class) - {*listed}:
                self.assertTrue(inspect.isfunction(getattr(peer_class, name, None)), f"Make {name} a method.")
                self.assertIn(name, members_of(peer_class), "Put an internal member on NodeComponents.")

    def test_hasattr_does_not_raise_while_the_peer_is_not_running(self) -> None:
        for peer in (Network(), AsyncNetwork()):
            self.assertIn("id", [name for name in added_to(type(peer)) if not hasattr(peer, name)])
            self.assertRaises(NotRunning, getattr, peer, "id")

    def test_error_of_a_property_says_that_the_peer_is_not_running(self) -> None:
        for peer in (Network(), AsyncNetwork()):
            for name in "id", "address", "network":
                self.assertEqual(str(self.assertRaises(NotRunning, getattr, peer, name)), str(NotRunning()))

    def test_attribute_survives_the_constructor_and_can_be_replaced(self) -> None:
        for peer_class in CLASSES:
            subclass: Any = type("Shop", (peer_class,), {})
            names, peer = added_to(peer_class), subclass.__new__(subclass)
            for name in names:
                setattr(peer, name, "before")
            if peer_class is Node:
                model = MemoryNetwork().node(start=False)
                peer.__init__(model.shell.clock, shell=lambda *_, shell=model.shell: shell)
            else:
                peer.__init__()
            for name in names:
                self.assertEqual(getattr(peer, name), "before", name)
                setattr(peer, name, "after")
                self.assertEqual(getattr(peer, name), "after", name)

    def test_member_of_a_later_base_class_is_not_hidden(self) -> None:
        for peer_class in CLASSES:
            names = {*(ADDED_TO_NODE if peer_class is Node else ADDED_TO_NETWORKS)}
            mixin = type("Mixin", (), dict.fromkeys([*names, "broadcast"], "mixin"))
            subclass = type("Shop", (peer_class, mixin), {"id": "own"})
            self.assertEqual({name for name in names if getattr(subclass, name) != "mixin"}, {"id"})
            self.assertIs(subclass.broadcast, peer_class.broadcast)

    def test_peer_classes_never_use_an_added_name_of_self(self) -> None:
        classes = {
            (module.name, node.name): node
            for module in modules_below(ROOT)
            for node in module.tree.body
            if isinstance(node, ast.ClassDef)
        }
        for peer_class in CLASSES:
            bases = [base for base in peer_class.__mro__ if base.__module__.startswith("twisted_p2p.")]
            used = {
                node.attr
                for base in bases
                for node in ast.walk(classes[base.__module__, base.__name__])
                if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == "self"
            }
            self.assertEqual(used & added_to(peer_class), set())

    def test_library_never_uses_an_added_name_of_an_applications_node(self) -> None:
        """The package `threaded` creates its own nodes, and the core and the simulator have none."""
        added = added_to(Node)
        found = {
            (module.name, node.attr)
            for module in modules_below(ROOT)
            if module.part in ("nodes", "web", "run")
            for node in nodes_of(module.tree)
            if isinstance(node, ast.Attribute) and node.attr in added and ast.unparse(node.value).endswith("node")
        }
        self.assertEqual(found, {("twisted_p2p.run.nat_status", "settings")})  # read before the application starts

    def test_front_ends_reach_added_internals_only_through_the_accessor(self) -> None:
        internal = {*INTERNAL["Node"], "is_stopped", "reply_streams"} & added_to(Node)
        found = {
            (module.name, node.attr)
            for module in modules_below(ROOT)
            if module.part in ("web", "run", "threaded")
            for node in nodes_of(module.tree)
            if isinstance(node, ast.Attribute) and node.attr in internal and ast.unparse(node.value) == "Node"
        }
        self.assertEqual(found, set(), "Use internals_of(node).")

    def test_node_with_all_added_names_replaced_joins_exchanges_messages_and_reports_its_status(self) -> None:
        network = MemoryNetwork()
        first, shop = network.node(), network.node(genesis=True, start=False)
        for name in added_to(Node):
            setattr(shop, name, object())
        shop.on_direct(lambda request: request.value + 1)
        shop.startService()
        network.result(shop.join_network(*first.address))
        network.settle()
        self.assertEqual(network.result(first.ask(shop.peer, 1)), 2)
        status = NodeOverview(shop, network.world.seconds).status()
        self.assertEqual(json.loads(json.dumps(status))["peer"], shop.peer)
        self.assertIn(shop.peer[:8], repr(shop))
