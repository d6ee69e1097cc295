"""The guide's recipe for a mirror, with a publisher, two followers and nginx on three hosts, which are rebooted."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from itertools import permutations

import pytest

from tests.live.manual.live_recipes import finish, shown
from tests.live.manual.live_systemd import INSTALLED, UNIT, setting
from tests.live.netlab import Lab, available
from tests.live.processes import twisted_command, wait_until
from tests.live.web.live_proxy import NGINX, NGINX_TEMPLATE

NAMES = "publisher", "first", "second"
ORDERS = [*permutations(NAMES)]
READER = """
import hashlib, sys, time, urllib.request
def get(path):
    return urllib.request.urlopen(f"http://127.0.0.1/{path}", timeout=60).read()
while True:
    release, digest = get("current/latest").decode().split()
    assert hashlib.sha256(get(f"{release}/program")).hexdigest() == digest
    print("read", release, flush=True)
    time.sleep(0.1)
"""
"""Fails as soon as `current` leads to a release that is not whole."""
STATUS_OF = """
import http.client, sys
client = http.client.HTTPConnection("127.0.0.1", timeout=60)
client.request("GET", sys.argv[1])
print(client.getresponse().status)
"""


def drop_in():
    return shown("folders", "[Service]")


class Machine:
    """A host of the lab, whose /etc, /srv and /var are in a folder of the test."""

    def __init__(self, peers, host, name):
        self.peers, self.host, self.root, self.unit = peers, host, peers.folder / name, UNIT
        for folder in ("etc", "srv", "var/lib/twisted-p2p", "build"):
            (self.root / folder).mkdir(parents=True)

    def localise(self, text):
        text = text.replace("sudo ", "").replace("${STATE_DIRECTORY}", "/var/lib/twisted-p2p")
        text = text.replace(INSTALLED, shlex.join(twisted_command("twistd"))).replace("%H", self.root.name)
        text = text.replace("/opt/twisted-p2p/bin/p2p", shlex.join([sys.executable, "-m", "twisted_p2p"]))
        return re.sub(r'(?<=[ "])(?=/srv/releases|/etc/twisted-p2p|/var/lib/twisted-p2p)', str(self.root), text)

    def shell(self, script):
        script = f"cd {self.root}\n{self.localise(script)}"
        return self.peers.process(*self.host.command, "sh", "-ec", script, stdin=subprocess.DEVNULL)

    def p2p(self, words):
        return self.shell(f"/opt/twisted-p2p/bin/p2p {words} --data-dir /var/lib/twisted-p2p/data")

    def boot(self):
        """Start the unit's command with the unit's umask."""
        self.peer = self.shell(f"umask {setting('UMask', self.unit)[-1]}; exec {setting('ExecStart', self.unit)[-1]}")
        self.peer.wait_output("Listening on")

    def build(self, release):
        (self.root / "build/program").write_bytes(os.urandom(3_000_000))
        script = f"echo {release} $(sha256sum < build/program | cut -c1-64) > build/latest; chmod -R a+rX build"
        finish(self.shell(script))

    def follow(self, folder):
        """Set a follower up, except for its user."""
        entry = re.sub(r"releases@\w+", folder, shown("folders", "[[follow]]"))
        (self.root / "etc/twisted-p2p.toml").write_text(self.localise(entry), encoding="utf-8")
        (self.root / "srv/releases").mkdir()
        self.unit = self.root / "etc/unit"
        self.unit.write_text(UNIT.read_text() + drop_in())
        self.boot()
        servers = self.localise(shown("folders", "listen 80"))
        (file := self.root / "etc/nginx.conf").write_text(NGINX_TEMPLATE.format(folder=self.root, servers=servers))
        log = self.root / "nginx.log"
        options = "daemon off; master_process off;"
        self.peers.process(*self.host.command, NGINX, "-p", self.root, "-c", file, "-e", log, "-g", options)

    def run_python(self, *arguments):
        return self.peers.process(*self.host.command, sys.executable, "-c", *arguments)

    def status(self):
        (command := self.p2p("status --json")).wait_end()
        return json.loads(command.stdout)


@pytest.fixture
def machines(peers):
    if why_not := "nginx is not installed (apt-get install nginx-light)" if NGINX is None else available():
        pytest.skip(why_not)
    with Lab(hosts=3) as lab:
        yield {name: Machine(peers, host, name) for name, host in zip(NAMES, lab.hosts, strict=True)}


@pytest.mark.parametrize(
    "orders", [ORDERS[-1:], pytest.param(ORDERS[:-1], marks=pytest.mark.nightly)], ids=["one", "all"]
)
def test_mirror_stays_readable_while_its_machines_reboot_during_updates(machines, orders):
    publisher, *followers = machines.values()
    publisher.boot()
    publisher.build("1.0")
    folder = re.search(r"releases@\w+", finish(publisher.shell(f"umask 022\n{shown('folders', '--watch --data-dir')}")))
    for each in followers:
        each.follow(folder[0])
    for each in followers:
        wait_until((each.root / "srv/releases/current").exists, "the first release")
        assert (each.root / "srv/releases/current/program").stat().st_mode & 0o777 == 0o644
        assert (each.root / "srv/releases/1.0").stat().st_mode & 0o777 == 0o755
        assert finish(each.run_python(STATUS_OF, "/.p2p-sync/version")) == "404\n"
    readers = [each.run_python(READER) for each in followers]

    for number, order in enumerate(orders, 1):
        finish(publisher.p2p("upload-rate 100K"))  # until its reboot
        publisher.build(release := f"1.{number}")
        finish(publisher.shell(f"umask 022\n{shown('folders', 'ln -sfn 1.1').replace('1.1', release)}"))
        for each in followers:
            wait_until((each.root / "srv/releases" / release / "latest").exists, "the start of the update")
        assert not any(f"read {release}" in reader.stdout for reader in readers)
        for name, how in zip(order, (signal.SIGKILL, signal.SIGTERM, signal.SIGKILL), strict=True):
            machines[name].peer.stop(how)
            assert "Traceback" not in machines[name].peer.output
        for name in order:
            machines[name].boot()
        for reader in readers:
            reader.wait_output(f"read {release}", timeout=120)

    for each in followers:
        wait_until(lambda each=each: not each.status()["followed"][0]["fetching"], "the end of the update")
        assert re.search(
            r"ok +follow +releases@.*: published .* ago, confirmed", each.p2p("doctor").wait_output("follow")
        )
    assert [reader.popen.poll() for reader in readers] == [None, None]
