"""The web page behind nginx, configured as in docs/operate/nginx.conf. Skipped if nginx is not installed."""

import base64
import datetime
import http.client
import json
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tests.live.browser import PROGRAM, Browser
from tests.live.processes import TIMEOUT, Peers, TwistdPeer, free_port, is_listening, wait_until
from tests.live.web.live_page import page_of

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
DOCS = Path(__file__).parents[3] / "docs"
CONFIGURATION = DOCS / "operate" / "nginx.conf"
TOKEN, PASSWORD = "0123456789abcdef0123", "a-password-of-nginx"
NGINX_TEMPLATE = """
user root;
pid {folder}/nginx.pid;
error_log {folder}/nginx.log;
events {{}}
http {{
    access_log off;
    client_body_temp_path {folder}/body;
    proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/fastcgi;
    uwsgi_temp_path {folder}/uwsgi;
    scgi_temp_path {folder}/scgi;
    {servers}
}}
"""

pytestmark = pytest.mark.skipif(NGINX is None, reason="nginx is not installed (apt-get install nginx-light)")


@attrs.frozen
class ProxiedPeer:
    """A peer whose web page is behind an nginx reverse proxy.

    Attributes:
        port: The port on which nginx adds the token to each request.
        buffering: The port on which nginx adds no token, and buffers responses although the peer asks it not to.
    """

    peer: TwistdPeer
    port: int
    buffering: int

    def request(self, method: str, path: str, value: object = None, **headers: str) -> http.client.HTTPResponse:
        """Send a request with the nginx password, and return the response. `headers` override the defaults."""
        trusting = ssl.create_default_context()
        trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=trusting, timeout=TIMEOUT)
        password = base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
        all_headers = {"Authorization": f"Basic {password}", "Content-Type": "application/json"}
        connection.request(method, path, json.dumps(value), all_headers | headers)
        return connection.getresponse()


def write_certificate(folder: Path) -> None:
    """Write a self-signed certificate and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "p2p.example")])
    now = datetime.datetime.now(datetime.UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    made = made.not_valid_before(now).not_valid_after(now + datetime.timedelta(days=1))
    pem = serialization.Encoding.PEM
    (folder / "p2p.example.pem").write_bytes(made.sign(key, hashes.SHA256()).public_bytes(pem))
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "p2p.example.key").write_bytes(private)


@pytest.fixture
def front(peers: Peers, tmp_path: Path) -> Iterator[ProxiedPeer]:
    """Start nginx with the documented configuration, changing only paths and ports."""
    assert NGINX is not None
    token = tmp_path / "token"
    token.write_text(TOKEN)
    token.chmod(0o600)
    port = str(free_port())  # a test restarts the peer on this port
    options = "--web", port, "--web-token-file", str(token), "--web-folder", str(DOCS / "examples" / "own-page")
    peer = peers.genesis(*options, name="genesis")
    write_certificate(tmp_path)
    (tmp_path / "p2p.users").write_text(f"ann:{{PLAIN}}{PASSWORD}\n")
    (tmp_path / "p2p.token").write_text(f"proxy_set_header P2P-Token {TOKEN};\n")
    page = page_of(peer).removeprefix("http://").strip("/")
    text = CONFIGURATION.read_text().replace("127.0.0.1:8080", page)
    text = text.replace("/etc/ssl/", f"{tmp_path}/").replace("/etc/nginx/", f"{tmp_path}/")
    ports = free_port(), free_port()
    without = text.replace(f"include {tmp_path}/p2p.token;", "proxy_ignore_headers X-Accel-Buffering;")
    assert without != text
    pairs = zip((text, without), ports, strict=True)
    servers = "".join(each.replace("listen 443", f"listen 127.0.0.1:{port}") for each, port in pairs)
    (tmp_path / "nginx.conf").write_text(NGINX_TEMPLATE.format(folder=tmp_path, servers=servers))
    command = [NGINX, "-p", tmp_path, "-c", tmp_path / "nginx.conf", "-e", tmp_path / "nginx.log", "-g", "daemon off;"]
    nginx = subprocess.Popen(command)
    try:
        wait_until(lambda: nginx.poll() is not None or is_listening(ports[0]), "nginx")
        assert nginx.poll() is None, (tmp_path / "nginx.log").read_text()
        yield ProxiedPeer(peer, *ports)
    finally:
        nginx.terminate()
        nginx.wait(TIMEOUT)


def test_proxy_streams_events_and_requires_the_password_and_token(front: ProxiedPeer) -> None:
    """The client must send the token only if nginx does not add it."""
    with front.request("GET", "/api/events?own=1") as events:
        assert b'"cursor"' in events.readline() + events.readline()
        # The browser's origin includes the port, which differs from the port that nginx reports to the peer.
        origin = {"Origin": f"https://p2p.example:{front.port}", "Sec-Fetch-Site": "same-origin"}
        assert front.request("POST", "/api/messages", {"value": "hello"}, **origin).status == 200
        while not (line := events.readline()).startswith(b"data: "):
            assert line
        assert json.loads(line[6:])["message"] == "hello"
    assert front.request("GET", "/api/status", Authorization="").status == 401
    assert front.request("GET", "/api/status", Authorization="", **{"P2P-Token": TOKEN}).status == 401
    plain = attrs.evolve(front, port=front.buffering)
    refused = plain.request("GET", "/api/status")
    assert (refused.status, "P2P-Token: TOKEN" in json.load(refused)["error"]) == (401, True)
    assert plain.request("GET", "/api/status", **{"P2P-Token": TOKEN}).status == 200


def test_cross_site_requests_are_refused_despite_a_valid_password(front: ProxiedPeer) -> None:
    """A browser adds a saved password to cross-site requests too."""
    for site in ("cross-site", "same-site"):
        assert front.request("GET", "/api/status", **{"Sec-Fetch-Site": site}).status == 403
    for headers in ({"Origin": "https://evil.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "cross-site"}):
        assert front.request("POST", "/api/messages", {"value": "evil"}, **headers).status == 403
    assert front.request("POST", "/api/messages", {"value": "evil"}, **{"Content-Type": "text/plain"}).status == 415
    asked = {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "content-type"}
    answer = front.request("OPTIONS", "/api/messages", Origin="https://evil.example", **asked)
    assert (answer.status, answer.getheader("Access-Control-Allow-Origin")) == (403, None)


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_custom_page_works_without_the_token_but_another_site_cannot_send(
    front: ProxiedPeer, peers: Peers, tmp_path: Path
) -> None:
    other = peers.peer(join=front.peer, name="other")
    front.peer.wait("joined", peer=other.peer)
    with Browser(tmp_path, "--ignore-certificate-errors") as browser:
        # The same folder under another host name is a different site. The browser saves the password for both.
        for host in ("127.0.0.1", "localhost"):
            browser.open(f"https://ann:{PASSWORD}@{host}:{front.port}/own/").wait("document.forms.length")
        page, foreign = (browser.open(f"https://{host}:{front.port}/own/") for host in ("127.0.0.1", "localhost"))
        page.wait("document.forms.length")
        foreign.wait("document.forms.length")
        address = f"https://127.0.0.1:{front.port}/api/messages"
        options = "{method: 'POST', mode: 'no-cors', credentials: 'include', body: '{\"value\": \"evil\"}'}"
        foreign.run(f"fetch('{address}', {options}).finally(() => document.title = 'asked') && 0")
        foreign.wait("document.title === 'asked'")
        page.run("document.querySelector('input').focus()")
        page.type("tea")
        page.wait("document.querySelector('ul').textContent.includes('tea')")
        other.wait_messages("tea")
        assert [each["message"] for each in other.find("message")] == ["tea"]


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_page_works_through_the_proxy_and_warns_if_events_are_buffered(
    front: ProxiedPeer, peers: Peers, tmp_path: Path
) -> None:
    other = peers.peer(join=front.peer, name="other")
    front.peer.wait("joined", peer=other.peer)
    with Browser(tmp_path, "--ignore-certificate-errors") as browser:
        login = f"ann:{PASSWORD}@127.0.0.1"
        page = browser.open(f"https://{login}:{front.port}/")
        page.wait("document.getElementById('summary').textContent.startsWith('2 peers.')")
        page.run("document.getElementById('text').focus()")
        page.type("hello")
        other.wait_messages("hello")
        other.say("hello to you")
        page.wait("document.getElementById('lines').textContent.includes('hello to you')")
        assert page.run("document.title").startswith("No problems")
        page.run("document.getElementById('tab-people').click(); window.isOld = true")
        page.call("Page.reload")
        page.wait("!window.isOld && document.querySelectorAll('#people td button').length === 2")
        page.run("document.querySelectorAll('#people td button')[1].click()")
        page.run("[...document.querySelectorAll('#card button')].at(-1).click()")
        page.type("psst")
        other.wait("direct", message="psst")
        # A page sends no requests while it is in the background.
        held = browser.open(f"https://{login}:{front.buffering}/#{TOKEN}")
        held.wait("document.getElementById('needs').textContent.includes('New messages are not reaching this page')")
        assert not held.run("document.title").startswith("No problems")


@pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
def test_pages_survive_a_peer_restart(front: ProxiedPeer, peers: Peers, tmp_path: Path) -> None:
    """While nginx answers 502, the peer's page reports the outage. The example page resumes without duplicates."""
    port = page_of(front.peer).rstrip("/").rpartition(":")[2]
    options = "--web", port, "--web-token-file", str(tmp_path / "token"), "--data-dir", str(tmp_path / "restarting")
    options += "--web-folder", str(DOCS / "examples" / "own-page")
    front.peer.stop()
    peer = peers.genesis(*options, name="before")
    peer.wait("ready")  # the browser would not reload nginx's error page
    with Browser(tmp_path, "--ignore-certificate-errors") as browser:
        login = f"https://ann:{PASSWORD}@127.0.0.1:{front.port}"
        browser.open(f"{login}/own/").wait("document.forms.length")
        example = browser.open(f"https://127.0.0.1:{front.port}/own/")
        assert front.request("POST", "/api/messages", {"value": "tea", "topic": "orders"}).status == 200
        example.wait("document.querySelector('ul')?.textContent.includes('tea')")
        builtin = browser.open(f"{login}/")
        builtin.wait("document.title.startsWith('No problems')")
        peer.stop()
        builtin.wait("document.title.startsWith('This peer is not responding')")
        wait_until(lambda: "topic=orders" in (tmp_path / "nginx.log").read_text(), "a 502 for the example page")
        peers.genesis(*options, name="after")
        builtin.wait("!document.title.startsWith('This peer is not responding')")
        assert front.request("POST", "/api/messages", {"value": "milk", "topic": "orders"}).status == 200
        example.wait("document.querySelector('ul').textContent.includes('milk')")
        assert example.run("document.querySelectorAll('li').length") == 2
