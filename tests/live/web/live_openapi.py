"""Tests a real peer against its own OpenAPI description, with requests that Schemathesis generates."""

import http.client
import importlib.util
import json
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.live.processes import TIMEOUT, Peers, free_port, wait_until
from twisted_p2p.web.responses import LeaveResponse
from twisted_p2p.web.routing_table import ROUTES
from twisted_p2p.web.running_peers import socket_address

pytestmark = pytest.mark.skipif(not importlib.util.find_spec("schemathesis"), reason="needs schemathesis")

CONFIG = """
[checks]
enabled = false
not_a_server_error = { enabled = true, expected-statuses = ["2xx", "4xx", "502", "503", "504"] }
status_code_conformance.enabled = true
content_type_conformance.enabled = true
response_schema_conformance.enabled = true
negative_data_rejection = { enabled = true, expected-statuses = ["4xx"] }

[phases.coverage]
unexpected-methods = []
"""

LOCAL_FIELDS = {"path", "exclude_from", "gitignore"}
"""The fields that make the peer use its file system. `confine` restricts them."""
ADDRESS_FIELDS = {"target", "address"}
"""The fields that make the peer connect or listen. `confine` replaces them with a port of the loopback network."""
OTHER_FIELDS = {
    *("topic", "file", "timeout", "overwrite", "name", "exclude", "watch", "dry_run", "folder", "delete"),
    *("newer_than", "only", "max_delete", "adopt", "list_only", "check_names", "days", "multi_use"),
    *("private", "ephemeral", "invitation", "accept", "rate", "allow", "allow_all", "peer"),
}
"""The other fields of the owner's routes. A new field must be classified before it gets generated input."""
OWNER_BODIES = [route for route in ROUTES if route.is_owner_only and route.body is not None]


def confine(body: bytes, sandbox: Path) -> bytes:
    """Replace the paths in a body with paths in the sandbox. Fields of the wrong type stay, for the peer to reject."""
    try:
        fields = json.loads(body)
    except ValueError:
        return b"{"

    def inside(path: Any) -> Any:
        return str(sandbox / ("folder", "folder/file", "missing")[len(path) % 3]) if isinstance(path, str) else path

    if isinstance(fields, dict):
        fields |= {name: str(free_port()) for name in ADDRESS_FIELDS if isinstance(fields.get(name), str)}
        for name in LOCAL_FIELDS & fields.keys():
            value = fields[name]
            # Git's ignore rules are also read from outside the folder.
            fields[name] = (
                [*map(inside, value)] if isinstance(value, list) else False if value is True else inside(value)
            )
    return json.dumps(fields).encode()


def call(
    data_dir: Path, method: str, target: str, body: bytes = b"", kind: str | None = None
) -> tuple[int, str, bytes]:
    """Send a request to the control socket. Return the status, the content type, and the body or a stream's start."""
    with closing(http.client.HTTPConnection("p2p")) as connection, socket_address(data_dir) as address:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT)
        connection.sock.connect(address)
        connection.request(method, target, body, {} if kind is None else {"Content-Type": kind})
        with connection.getresponse() as response:
            kind = response.headers["Content-Type"]
            return response.status, kind, response.read1() if kind == "text/event-stream" else response.read()


@contextmanager
def gateway(data_dir: Path, sandbox: Path, succeeded: set[str]) -> Iterator[str]:
    """Provide the URL of a proxy for the control socket, which confines paths and ends endless streams.

    Args:
        succeeded: Collects the method and target of each successful request.
    """

    class Forwarder(BaseHTTPRequestHandler):
        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if any(self.path.startswith(route.path) and self.command == route.method for route in OWNER_BODIES):
                body = confine(body, sandbox)
            status, kind, content = call(data_dir, self.command, self.path, body, self.headers["Content-Type"])
            if status == 200:
                succeeded.add(f"{self.command} {self.path.partition('?')[0]}")
            self.send_response_only(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = do_PUT = do_DELETE = forward

    with ThreadingHTTPServer(("127.0.0.1", 0), Forwarder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def test_generated_requests_get_the_described_responses(peers: Peers, tmp_path: Path) -> None:
    fields = {field.name for route in OWNER_BODIES for field in msgspec.structs.fields(route.body)}
    assert fields == LOCAL_FIELDS | ADDRESS_FIELDS | OTHER_FIELDS
    data_dir, sandbox = tmp_path / "data", tmp_path / "sandbox"
    (sandbox / "folder").mkdir(parents=True)
    (sandbox / "folder" / "file").write_text("*.log\n")
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    peer = peers.genesis("--data-dir", str(data_dir))
    peer.wait("ready")
    wait_until((data_dir / "control").exists, "the control socket")
    # Fill the listings, so that their items are checked too.
    for method, target, body in (
        ("POST", "/api/files", {"path": str(sandbox / "folder" / "file"), "topic": ""}),
        ("POST", "/api/folders", {"path": str(sandbox / "folder")}),
        ("POST", "/api/invitations", {"name": "ann"}),
        ("PUT", "/api/dictionaries/0/0", [1]),
        ("PUT", "/api/groups/0", {}),
    ):
        assert call(data_dir, method, target, json.dumps(body).encode(), "application/json")[0] == 200

    succeeded = set[str]()
    with gateway(data_dir, sandbox, succeeded) as url:
        run = peers.process(
            *(sys.executable, "-m", "schemathesis.cli", "run", f"{url}/api/openapi.json", "--no-color"),
            *("--generation-deterministic", "--phases", "coverage,fuzzing", "--max-examples", "5", "--no-shrink"),
            *("--suppress-health-check", "all", "--request-timeout", str(TIMEOUT), "--exclude-operation-id", "leave"),
            name="schemathesis",
        )
        assert run.wait_end(10 * TIMEOUT) == 0, run.output

    # Rejections alone prove little. Some routes need an id that the peer has issued, or a lucky input.
    plain = {f"{route.method} {route.path}" for route in ROUTES if not route.placeholders}
    assert len(plain & succeeded) >= 0.7 * len(plain), plain - succeeded
    msgspec.json.decode(call(data_dir, "POST", "/api/leave")[2], type=LeaveResponse)
    peer.wait_end()
    assert "Traceback" not in peer.output
