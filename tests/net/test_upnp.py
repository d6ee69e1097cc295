"""Port mapping with UPnP, against a gateway in memory. `live_home_server.py` uses the real library and MiniUPnPd."""

import io
import json
import sys
from contextlib import ExitStack
from types import SimpleNamespace
from unittest import mock, skipIf

from twisted.trial.unittest import SynchronousTestCase

from tests.net.test_portmap import NONCE, OWN, ROUTER, Wire, pcp, pmp
from twisted_p2p.net.nat import upnp_worker
from twisted_p2p.net.nat.portmap import LIFETIME, MAX_RENEWAL_INTERVAL, PortMapper, PortMapping, PortMappingError
from twisted_p2p.net.nat.upnp import REMOVAL_WAIT, UpnpClient, start_worker
from twisted_p2p.net.nat.upnp_worker import DESCRIPTION, TIMEOUT, handle, main

PUBLIC, URL = "11.0.0.101", f"http://{ROUTER[0]}:5000/igd"
OTHER_PROGRAM = OWN, 80, "web server", True, 0


class FakeGateway:
    """Stands in for `miniupnpc.UPnP`. Like an IGD, it lets a host overwrite the entries that point to that host."""

    def __init__(self) -> None:
        self.table, self.host, self.control_url, self.lease_error = {}, PUBLIC, URL, ""

    def selectigd(self, location):
        return self.control_url

    def externalipaddress(self):
        return self.host

    def statusinfo(self):
        return "Connected", 1, ""

    def getspecificportmapping(self, port, protocol):
        return self.table.get(port)

    def getgenericportmapping(self, index):
        entries = [(port, "TCP", each[:2], each[2], str(int(each[3]))) for port, each in self.table.items()]
        return entries[index] if index < len(entries) else None

    def addportmapping(self, port, protocol, host, internal, description, remote, lease):
        if lease and self.lease_error:
            raise RuntimeError(self.lease_error)
        self.table[port] = host, internal, description, True, lease

    def deleteportmapping(self, port, protocol):
        del self.table[port]


class UpnpTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.gateway, self.wire, self.results, self.killed = FakeGateway(), Wire(lambda _: None), [], []
        self.responder, self.location, self.exit_code = ROUTER[0], URL, 0
        self.searches = []
        self.patch(upnp_worker, "fetch_description", lambda location: "")
        reactor = SimpleNamespace(seconds=self.wire.seconds, callLater=self.wire.callLater, listenUDP=self.listen)
        client = UpnpClient(reactor, ROUTER[0], OWN, 5050, self.start_worker)
        self.mapper = PortMapper(self.wire, ROUTER, OWN, 5050, lambda _: None, NONCE, 0, client, self.results.append)

    def listen(self, port, protocol, interface):
        def respond(search, address):
            self.searches.append(search)
            protocol.datagramReceived(f"Location: {self.location}\r\n".encode() + search, (self.responder, 1900))

        self.protocol = protocol
        protocol.transport = SimpleNamespace(write=respond, stopListening=lambda: None)
        return protocol.transport

    def start_worker(self, request):
        worker = ExitStack()
        worker.stdout = io.BytesIO(json.dumps(handle(self.gateway, request)).encode())
        worker.poll, worker.kill = lambda: self.exit_code, lambda: self.killed.append(worker)
        return worker

    def map(self, seconds: float = 7):
        self.mapper.start()
        self.wire.pass_time(seconds)
        return self.results[-1] if self.results else None

    def test_mapping_is_created_restored_without_pcp_and_removed(self) -> None:
        self.assertEqual(self.map(), PortMapping((PUBLIC, 5050), LIFETIME, "UPnP"))
        self.gateway.table, self.wire.requests = {}, []
        self.wire.pass_time(MAX_RENEWAL_INTERVAL)
        self.assertEqual(self.gateway.table, {5050: (OWN, 5050, DESCRIPTION, True, LIFETIME)})
        self.successResultOf(self.mapper.stop())
        self.assertEqual((self.gateway.table, self.wire.requests, self.wire.getDelayedCalls()), ({}, [], []))

    def test_upnp_is_used_only_once_the_pcp_mapping_is_lost(self) -> None:
        self.wire.router = pcp
        self.map()
        self.wire.router = lambda _: None
        self.assertEqual((self.map(60).protocol, self.gateway.table), ("PCP", {}))
        self.wire.router = lambda request: pcp(request, result=2)
        self.assertEqual(self.map(60).protocol, "UPnP")

    def test_other_mapping_is_kept_even_if_its_lookup_fails(self) -> None:
        for entry in OTHER_PROGRAM, ("192.168.7.3", 5050, DESCRIPTION, True, 0), (OWN, 5050, "disabled", False, 0):
            for lookup_fails in False, True:
                self.setUp()
                self.gateway.table[5050] = entry
                if lookup_fails:
                    self.gateway.getspecificportmapping = lambda *_: None
                self.assertNotEqual(self.map().address[1], 5050)
                self.mapper.stop()
                self.assertEqual(self.gateway.table, {5050: entry})

    def test_manual_mapping_to_the_peer_is_used_but_not_changed(self) -> None:
        entry = self.gateway.table[5050] = OWN, 5050, "manual", True, 0
        self.assertEqual(self.map().address, (PUBLIC, 5050))
        self.mapper.stop()
        self.assertEqual(self.gateway.table, {5050: entry})

    def test_stop_keeps_a_mapping_that_has_taken_our_port(self) -> None:
        self.map()
        self.gateway.table[5050] = OTHER_PROGRAM
        self.mapper.stop()
        self.assertEqual(self.gateway.table, {5050: OTHER_PROGRAM})

    def test_permanent_lease_is_requested_after_any_refusal_but_a_conflict(self) -> None:
        for error in "OnlyPermanentLeasesSupported", "Action not authorized", "UnknownError":
            self.setUp()
            self.gateway.lease_error = error
            self.assertEqual((self.map().protocol, self.gateway.table[5050][4]), ("UPnP", 0))

    def test_refusal_of_both_leases_is_named(self) -> None:
        self.gateway.addportmapping = mock.Mock(side_effect=RuntimeError("Action not authorized"))
        self.assertIn("refused the UPnP request (Action not authorized)", str(self.map()))

    def test_substitute_is_kept_until_the_first_port_is_free_and_is_then_removed(self) -> None:
        self.map()
        self.gateway.table[5050] = OTHER_PROGRAM
        substitute = self.map(3 * MAX_RENEWAL_INTERVAL).address[1]
        del self.gateway.table[5050]
        self.map(MAX_RENEWAL_INTERVAL)
        self.assertEqual([each.address[1] for each in self.results], [5050, substitute, 5050])
        self.assertEqual([*self.gateway.table], [5050])

    def test_substitute_is_kept_when_an_earlier_spare_port_becomes_free(self) -> None:
        self.map()
        self.gateway.table[5050] = OTHER_PROGRAM
        first = self.map(3 * MAX_RENEWAL_INTERVAL).address[1]
        self.gateway.table[first] = OTHER_PROGRAM
        second = self.map(3 * MAX_RENEWAL_INTERVAL).address[1]
        del self.gateway.table[first]
        self.map(LIFETIME)
        self.assertEqual([each.address[1] for each in self.results], [5050, first, second])

    def test_description_from_before_a_restart_of_the_router_is_not_used_again(self) -> None:
        self.map()
        self.protocol.locations.update({f"{URL}-stale": None})
        select = self.gateway.selectigd = mock.Mock(wraps=self.gateway.selectigd)
        self.gateway.statusinfo = lambda: ("Disconnected", 0, "")  # so that every known description is tried
        self.map(MAX_RENEWAL_INTERVAL)
        self.assertEqual({call.args[0] for call in select.call_args_list}, {URL})

    def test_device_that_responds_later_is_used_if_the_first_is_offline(self) -> None:
        def select(location):
            self.gateway.host = PUBLIC if location == f"{URL}2" else ""
            return URL

        self.gateway.selectigd, response = select, f"Location: {URL}2\r\n".encode()
        self.map(4)
        self.protocol.datagramReceived(response + self.searches[0], (ROUTER[0], 1900))
        self.assertEqual(self.map(2).address, (PUBLIC, 5050))

    def test_success_without_an_entry_is_an_error(self) -> None:
        self.gateway.addportmapping = lambda *_: True
        self.assertIn("no valid response", str(self.map()))

    def test_nothing_is_mapped_behind_a_second_nat(self) -> None:
        for self.gateway.host, text in ("100.64.0.7", "100.64.0.7 is not public"), ("", "no public address"):
            self.assertIn(text, str(error := self.map(40)))
            self.assertEqual(("carrier-grade" in error.advice, self.gateway.table), (True, {}))

    def test_only_the_gateway_is_accepted(self) -> None:
        for self.responder, self.location, self.gateway.control_url in (
            ("192.168.7.9", URL, URL),
            (ROUTER[0], "http://192.168.7.19/", URL),
            (ROUTER[0], f"http://{ROUTER[0]}:1@192.168.7.9/", URL),
            (ROUTER[0], URL, "http://192.168.7.9/"),
        ):
            self.assertIsInstance(self.map(40), PortMappingError)
            self.assertEqual(self.gateway.table, {})

    def test_stuck_worker_is_killed(self) -> None:
        self.exit_code = None
        self.assertEqual((self.map(), self.killed), (None, []))
        self.assertIn("no valid response in time", str(self.map(TIMEOUT)))
        self.assertEqual(len(self.killed), 1)

    def test_stop_during_a_request_removes_its_mapping_and_waits_only_briefly(self) -> None:
        self.exit_code = None
        self.map()
        self.assertNoResult(stopped := self.mapper.stop())
        self.wire.pass_time(REMOVAL_WAIT + 0.2)
        self.successResultOf(stopped)
        self.assertEqual((self.gateway.table, len(self.killed), self.wire.getDelayedCalls()), ({}, 1, []))

    def test_missing_extra_or_interpreter_is_named(self) -> None:
        with ExitStack() as stack:
            stack.callback(self.patch(sys, "path", []).restore)
            error = self.assertRaises(PortMappingError, start_worker, {})
        self.assertIn("pip install miniupnpc", error.advice)
        self.patch(sys, "executable", "")
        self.assertIn("frozen", str(self.assertRaises(PortMappingError, start_worker, {})))

    def test_frozen_program_does_not_start_itself(self) -> None:
        with mock.patch.object(sys, "frozen", True, create=True), mock.patch("subprocess.Popen"):
            self.assertIn("frozen", str(self.assertRaises(PortMappingError, start_worker, {})))

    def test_failure_to_start_the_worker_is_named(self) -> None:
        with mock.patch("importlib.util.find_spec"), mock.patch("subprocess.Popen", side_effect=OSError(1, "denied")):
            self.assertIn("cannot start (denied)", str(self.assertRaises(PortMappingError, start_worker, {})))

    def test_answered_search_is_not_repeated(self) -> None:
        self.map()
        self.assertEqual(len(self.searches), len(set(self.searches)))

    def test_upnp_is_not_tried_behind_a_second_nat(self) -> None:
        """Its error, such as the missing extra, would hide the cause."""
        self.wire.router = lambda sent: pcp(sent, result=8) if sent[0] else pmp(sent, host="100.64.0.7")
        self.assertIn("behind another router", str(self.map()))
        self.assertEqual(self.searches, [])

    def test_lease_that_is_an_invalid_argument_becomes_permanent(self) -> None:
        self.gateway.lease_error = "Invalid Args"
        self.map()
        self.assertEqual(self.gateway.table, {5050: (OWN, 5050, DESCRIPTION, True, 0)})

    def test_own_entry_is_replaced_only_if_its_renewal_conflicts(self) -> None:
        def add_unless_present(port, *arguments):
            if port in self.gateway.table:
                raise RuntimeError(self.refusal)
            FakeGateway.addportmapping(self.gateway, port, *arguments)

        for self.refusal, lease in ("ConflictInMappingEntry", LIFETIME), ("Action Failed", 7):
            self.setUp()
            self.gateway.addportmapping = add_unless_present
            self.gateway.table[5050] = OWN, 5050, DESCRIPTION, True, 7
            self.map()
            self.assertEqual(self.gateway.table, {5050: (OWN, 5050, DESCRIPTION, True, lease)})

    def test_conflict_with_an_unlisted_entry_deletes_nothing(self) -> None:
        self.gateway.lease_error, self.gateway.deleteportmapping = "ConflictInMappingEntry", mock.Mock()
        self.assertIn("ConflictInMappingEntry", str(self.map()))
        self.gateway.deleteportmapping.assert_not_called()


class WorkerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.gateway = FakeGateway()
        self.request = {"locations": [URL], "router": ROUTER[0], "own": OWN, "port": 1, "ports": [1, 2], "lifetime": 9}

    def test_no_further_port_is_tried_after_an_unanswered_request(self) -> None:
        self.gateway.lease_error = "Miniupnpc HTTP error"
        self.assertRaises(RuntimeError, handle, self.gateway, self.request)

    def test_connection_that_is_online_is_chosen_among_those_of_the_gateway(self) -> None:
        def select_service(client, kind, url):
            client.host, state = lines[url.rpartition("/")[2]]
            client.statusinfo = lambda: (state, 0, "")
            return url

        lines = {"a": ("", "Disconnected"), "stale": ("11.0.0.9", "Disconnected"), "tv": ("10.0.0.2", "Connected")}
        lines |= {"other": ("11.0.0.8", "Connected"), "dsl": (PUBLIC, "Connected")}
        service = "<service><serviceType>urn:schemas-upnp-org:service:WANPPPConnection:1</serviceType><controlURL>{}<"
        self.patch(upnp_worker, "select_service", select_service)
        for paths, expected in (
            (["/a", "stale", "/tv", "http://192.168.7.9/other", "http://[", "/dsl", "/a"], {"host": PUBLIC, "port": 1}),
            (["/a", "/tv", "/a"], {"host": "10.0.0.2"}),
        ):
            self.gateway.host, description = "", "".join(map(service.format, paths))
            self.patch(upnp_worker, "fetch_description", lambda location, text=description: text)
            self.assertEqual(handle(self.gateway, self.request), expected)

    def test_only_wan_connections_with_a_control_url_are_listed(self) -> None:
        kind = "urn:schemas-upnp-org:service:{}:1".format
        services = ("Layer3Forwarding", "/l3"), ("WANIPConnection", ""), ("WANIPConnection", "/ip")
        text = "".join(f"<service><serviceType>{kind(name)}<<controlURL>{path}<" for name, path in services)
        expected = kind("WANIPConnection"), f"http://{ROUTER[0]}:5000/ip"
        self.assertEqual(upnp_worker.list_connections(text, URL), [expected])

    def test_long_table_is_read_only_in_part(self) -> None:
        self.gateway.getgenericportmapping = mock.Mock(side_effect=[(80, "TCP")] * 1_000 + [None])
        self.assertEqual(handle(self.gateway, self.request)["port"], 1)
        self.assertEqual(self.gateway.getgenericportmapping.call_count, 64)

    @skipIf(sys.platform == "win32", "Windows has no resource limits")
    def test_time_and_memory_are_limited_before_the_library_runs(self) -> None:
        def create_client():
            watchdog.assert_called_once_with(10, exit=True)
            resource.setrlimit.assert_called_once_with(resource.RLIMIT_DATA, (256 * 2**20,) * 2)
            return self.gateway

        resource, output = mock.Mock(), io.StringIO()
        with (
            mock.patch("faulthandler.dump_traceback_later") as watchdog,
            mock.patch.dict(sys.modules, resource=resource, miniupnpc=SimpleNamespace(UPnP=create_client)),
            mock.patch.multiple(sys, argv=["", json.dumps(self.request)], stdout=output),
        ):
            main()
        self.assertEqual(json.loads(output.getvalue()), {"host": PUBLIC, "port": 1})
