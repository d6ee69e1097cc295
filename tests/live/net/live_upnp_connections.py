"""The real miniupnpc maps a port on the WAN connection that is online. The gateway is a mock on a loopback port."""

import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from twisted_p2p.net.nat.upnp_worker import handle

PUBLIC, URN = "11.0.0.101", "urn:schemas-upnp-org:service:"


class Gateway(BaseHTTPRequestHandler):
    """Has a connection for each of the server's `addresses`, and refuses limited leases with a code of its own."""

    def do_GET(self):
        services = (
            f"<service><serviceType>{URN}WAN{'PPP' if address else 'IP'}Connection:1</serviceType>"
            f"<controlURL>/{number}</controlURL></service>"
            for number, address in enumerate(self.server.addresses)
        )
        self.respond(200, f"<root><device><serviceList>{''.join(services)}</serviceList></device></root>")

    def do_POST(self):
        fields = dict(re.findall(r"<(New\w+)>([^<]*)<", self.rfile.read(int(self.headers["Content-Length"])).decode()))
        number, action = int(self.path[1:]), self.headers["SOAPAction"].strip('"').partition("#")[2]
        address, entries, result = self.server.addresses[number], self.server.entries, None
        if action == "GetExternalIPAddress":
            result = {"NewExternalIPAddress": address or "0.0.0.0"}
        elif action == "GetStatusInfo":
            result = {"NewConnectionStatus": "Connected" if address else "Disconnected", "NewUptime": 1}
        elif action == "AddPortMapping" and fields["NewLeaseDuration"] == "0":
            entries[number], result = fields, {}
        elif action == "GetSpecificPortMappingEntry":
            result = entries.get(number)
        elements = {"errorCode": 911} if result is None else result
        body = "".join(f"<{name}>{value}</{name}>" for name, value in elements.items())
        self.respond(500 if result is None else 200, f"<s:Envelope><s:Body>{body}</s:Body></s:Envelope>")

    def respond(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        """Log nothing."""


@pytest.mark.parametrize("addresses", [(PUBLIC,), ("", PUBLIC), ("", "10.0.0.2", PUBLIC, "")])
def test_permanent_lease_is_added_on_the_connection_that_is_online(addresses):
    client = pytest.importorskip("miniupnpc", reason="needs the extra upnp").UPnP()
    with ThreadingHTTPServer(("127.0.0.1", 0), Gateway) as server:
        server.addresses, server.entries = addresses, {}
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        request = {"locations": [f"http://127.0.0.1:{server.server_port}/root.xml"], "router": "127.0.0.1"}
        try:
            result = handle(client, request | {"own": "192.168.7.2", "port": 5050, "ports": [5050], "lifetime": 300})
        finally:
            server.shutdown()
    assert (result, [*server.entries]) == ({"host": PUBLIC, "port": 5050}, [addresses.index(PUBLIC)])
