"""The guides' systemd units and recipes, from their text, on machines that run a real systemd."""

import json
import re
import time

import pytest

from tests.live import booted
from tests.live.booted import TIMEOUT, Machine, Switch
from tests.live.manual.live_recipes import DOCS, shown
from tests.live.processes import wait_until
from twisted_p2p.core.actions import Banned
from twisted_p2p.store.bans import format_ban

pytestmark = [pytest.mark.nightly, pytest.mark.xdist_group("booted")]

P2P, DATA = "/opt/twisted-p2p/bin/p2p", "/var/lib/twisted-p2p/data"
UNIT = (DOCS / "twisted-p2p.service").read_text(encoding="utf-8")


@pytest.fixture
def switch(tmp_path):
    if why_not := booted.available():
        pytest.skip(why_not)
    with Switch(tmp_path) as switch:
        yield switch


def deployed(switch, name):
    """Return a new machine on which the deployment guide was followed."""
    machine = Machine(switch, name)
    *installation, check = shown("deployment", "systemctl enable").splitlines()
    machine.must("\n".join(["cd checkout", *installation]))
    wait_until(lambda: machine.run(check).returncode == 0, "the join")
    return machine


def p2p(machine, words):
    return machine.run(f"{P2P} {words} --data-dir {DATA}")


def status(machine):
    return json.loads(p2p(machine, "status --json").stdout)


def journal(machine, options=""):
    return machine.must(f"journalctl --sync; journalctl -t twistd -o cat {options}")


def check_clean_stop(machine, unit="twisted-p2p"):
    machine.must(f"systemctl stop {unit}")
    assert machine.must(f"systemctl show -p Result --value {unit}") == "success\n"
    assert "Traceback" not in machine.must(f"journalctl --sync; journalctl -u {unit}")


def test_deployment_guide_yields_a_service_that_reports_the_truth(switch):
    board = deployed(switch, "board")
    check_archive_unit(board)
    check_paths(board)
    assert f"--data-dir {DATA}" in board.run(f"{P2P} status").stderr
    assert "plugin cache" not in (log := journal(board))
    assert not re.search(r"(?m)^\d{4}-\d\d-\d\d|^<\d>", log)
    assert "Listening on" in log
    assert "Listening on" not in journal(board, "-p warning")
    check_reload(board)
    check_clean_stop(board)
    check_stopped_service(board)


def check_archive_unit(board):
    text = (DOCS / "twisted-p2p-archive.service").read_text(encoding="utf-8")
    board.must("\n".join(["cd checkout/docs", *re.findall(r"(?m)^#   ((?:cp|systemctl) .*)", text)]))
    assert board.must("systemd-analyze verify twisted-p2p.service twisted-p2p-archive.service 2>&1") == ""
    wait_until(lambda: "board-archive" in p2p(board, "peers").stdout, "the discovery of the archive")
    assert p2p(board, "send hello").returncode == 0
    query = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1], uri=True).iterdump())"
    dump = f"python3 -c '{query}' 'file:/var/lib/twisted-p2p-archive/data/archive.sqlite?mode=ro'"
    wait_until(lambda: "hello" in board.run(dump).stdout, "the archived message")
    board.must("systemctl reload twisted-p2p-archive")
    check_clean_stop(board, "twisted-p2p-archive")


def check_paths(board):
    """The service reads and writes where the guide says, and the command refuses its private directories."""
    board.must("echo report | tee /srv/report /tmp/report /home/report; mkdir /srv/inbox; ln -s /tmp /srv/scratch")
    file = re.search(r"p2p fetch (\w+)", p2p(board, "share /srv/report").stdout)[1]
    for words in (
        *(f"share {path}" for path in ("/tmp/report", "/tmp", "/home/report")),
        *(f"fetch {file} {path}" for path in ("/tmp/copy", "/tmp/new/", "/srv/scratch/copy", "/root/copy")),
    ):
        refused = p2p(board, words)
        assert (refused.returncode, "does not see the same files" in refused.stderr) == (1, True), words
    assert "ReadWritePaths" in p2p(board, f"fetch {file} /srv/inbox/copy").stderr
    board.write("/etc/systemd/system/twisted-p2p.service.d/override.conf", shown("deployment", "ReadWritePaths="))
    board.must(f"systemctl daemon-reload\n{shown('deployment', 'useradd')}")
    assert p2p(board, f"fetch {file} /srv/inbox/copy").returncode == 0
    assert board.must("cat /srv/inbox/copy") == "report\n"


def check_reload(board):
    board.must("echo > /etc/denied")
    board.must("sed -i 's|--lan --port 5050|& --deny /etc/denied|' /etc/systemd/system/twisted-p2p.service")
    board.must("systemctl daemon-reload; systemctl restart twisted-p2p; systemctl reload twisted-p2p")
    board.must("echo 'no id and no address' > /etc/denied")
    assert board.run("systemctl reload twisted-p2p").returncode != 0
    board.must("systemctl is-active twisted-p2p; systemctl kill --kill-whom=main -s HUP twisted-p2p")
    wait_until(lambda: "previous access rules remain" in journal(board, "-p err"), "the error in the journal")
    board.must("echo > /etc/denied; systemctl reload twisted-p2p")


def check_stopped_service(board):
    """The advice works. A peer that root starts nevertheless warns, and its remedy works too."""
    board.must(re.search(r"systemctl start \S+", p2p(board, "status").stderr)[0])
    board.must("systemctl stop twisted-p2p")
    ban = format_ban(Banned("192.0.2.1", time.time() + 3_600, "flooding"))
    board.must(f"cat > {DATA}/bans; chown --reference={DATA}/key {DATA}/bans", f"{ban}\n")
    assert p2p(board, "bans --lift 192.0.2.1").returncode == 0
    assert board.must(f"find {DATA}/ -user root") == ""
    board.must(f"systemd-run --unit guest -p Type=notify {P2P} run --no-console --genesis --data-dir {DATA}")
    board.must(f"systemctl stop guest; chown root {DATA}/key")
    assert board.run("systemctl start twisted-p2p").returncode != 0
    assert re.search(r"Check the owner of \S+/data/\w+", journal(board, "-p err"))
    board.must(re.search(r"chown -R .*", board.must("journalctl -u guest -p warning -o cat"))[0])
    board.must("systemctl restart twisted-p2p")


def test_comments_of_the_unit_add_a_network_key_and_an_invitation(switch):
    founder, member = deployed(switch, "founder"), deployed(switch, "member")
    founder.must(re.search(r"\(umask 077; .*", UNIT)[0])
    member.must("umask 077; cat > /etc/twisted-p2p.key", founder.must("cat /etc/twisted-p2p.key"))

    def enable(machine, *credentials):
        text = UNIT
        for name in credentials:
            option = re.search(rf"add (--\S+ \S+/{name}) to ExecStart", UNIT)[1]
            text = text.replace(f"#LoadCredential={name}", f"LoadCredential={name}")
            text = text.replace("--no-console", f"--no-console {option}")
        machine.write("/etc/systemd/system/twisted-p2p.service", text)
        machine.must("systemctl daemon-reload; systemctl restart twisted-p2p; systemctl reload twisted-p2p")

    member.must(f"systemctl stop twisted-p2p; rm -r {DATA}")
    enable(founder, "network.key")
    invitation = founder.must(f"{P2P} invite home --data-dir {DATA}").strip()
    line = re.search(r'join = "INVITATION"', UNIT)[0].replace("INVITATION", invitation)
    member.must("umask 077; cat > /etc/twisted-p2p.toml", line)
    enable(member, "network.key", "peer.toml")
    wait_until(lambda: "list version" in p2p(member, "doctor").stdout, "the admission")
    assert "the network key is set" in p2p(member, "doctor").stdout
    assert "home" in p2p(founder, "members").stdout


def test_mirror_recipe_serves_only_whole_releases_through_a_kill_a_reboot_and_a_power_failure(switch):
    publisher, follower = deployed(switch, "publisher"), deployed(switch, "follower")

    def publish(release):
        publisher.write("build/index.html", release)
        publisher.must(shown("folders", "ln -sfn 1.1").replace("1.1", release))

    def served():
        return follower.run("curl -sf http://localhost/current/").stdout

    def warnings(machine):
        return [each["code"] for each in status(machine)["warnings"]]

    publisher.write("build/index.html", "1.0")
    folder = re.search(r"releases@\w+", publisher.must(shown("folders", "--watch --data-dir")))[0]
    follower.write("/etc/twisted-p2p.toml", re.sub(r"releases@\w+", folder, shown("folders", "[[follow]]")))
    follower.write("/etc/systemd/system/twisted-p2p.service.d/override.conf", shown("folders", "[Service]"))
    follower.must(f"systemctl daemon-reload\n{shown('folders', 'useradd')}")
    follower.write("/etc/nginx/sites-available/default", shown("folders", "listen 80"))
    assert follower.must("systemctl reload nginx; systemd-analyze verify twisted-p2p.service 2>&1") == ""
    wait_until(lambda: served() == "1.0", "the first release", TIMEOUT)

    follower.must("systemctl reload twisted-p2p; systemctl kill -s KILL twisted-p2p")
    publisher.must("chmod 700 build")
    publish("1.1")
    wait_until(lambda: "folder-incomplete" in warnings(publisher), "the publisher's warning")
    wait_until(lambda: "has skipped" in p2p(follower, "doctor").stdout, "the follower's problem", TIMEOUT)
    wait_until(lambda: "folder-stale" in warnings(follower), "the follower's warning")
    assert served() == "1.0"
    publisher.must("chmod 755 build /srv/releases/1.1")
    wait_until(lambda: served() == "1.1", "the readable release", TIMEOUT)

    for suffix, text in (("service", "Type=oneshot"), ("timer", "[Timer]")):
        unit = re.sub(r"releases@\w+", folder, shown("folders", text)).replace("*:0/10", "*:*:0/2")
        follower.write(f"/etc/systemd/system/p2p-repair.{suffix}", unit.replace("[Timer]", "[Timer]\nAccuracySec=1"))
    assert follower.must("systemd-analyze verify p2p-repair.timer p2p-repair.service 2>&1") == ""
    wait_until(lambda: p2p(follower, "doctor").returncode == 0, "the end of the update")
    follower.must("ln -sfn 1.0 /srv/releases/current")
    wait_until(lambda: "current was deleted or changed" in p2p(follower, "doctor").stdout, "the report", TIMEOUT)
    assert served() == "1.0"
    follower.must("/opt/twisted-p2p/bin/" + re.search("run: (p2p fetch .*)", p2p(follower, "doctor").stdout)[1])
    assert served() == "1.1"
    follower.must(f"rm /srv/releases/1.1/index.html\n{shown('folders', 'enable --now p2p-repair')}")
    wait_until(lambda: served() == "1.1", "the repair by the timer")
    follower.must("systemctl disable --now p2p-repair.timer")

    follower.cut_power()
    publisher.reboot()
    publish("1.2")
    follower.boot()
    wait_until(lambda: served() == "1.2", "the release after the reboots", TIMEOUT)
    for machine in (publisher, follower):
        wait_until(lambda machine=machine: p2p(machine, "doctor").returncode == 0, f"the health of {machine.name}")
    for machine in (publisher, follower):
        check_clean_stop(machine)


def test_tunnel_guide_gives_ssh_access_that_returns_after_reboots_without_a_login(switch):
    relay, home, laptop = machines = [Machine(switch, name) for name in ("relay", "home", "laptop")]

    def save(machine, path, text):
        machine.as_user(f"cat > {path} <<'END'\n{text}END")

    def start(machine, text):
        machine.must(f"echo {relay.address} relay.example.org >> /etc/hosts")
        machine.as_user(f"cd checkout\n{shown('tunnels', 'python3 -m venv')}")
        save(machine, "~/.config/systemd/user/p2p.service", shown("tunnels", "[Unit]"))
        save(machine, "~/p2p/peer.toml", text)
        machine.as_user(shown("tunnels", "enable-linger"))

    def wait_for_login():
        # A session would start the user's units, and hide that they do not start at boot.
        ssh = f"runuser -u {booted.USER} -- ssh -o BatchMode=yes -o StrictHostKeyChecking=no home hostname"
        wait_until(lambda: laptop.run(ssh).stdout == "home\n", "a login", TIMEOUT)

    start(relay, shown("tunnels", "genesis = true"))
    invitations = relay.as_user(shown("tunnels", "invite home")).split()
    for machine, invitation in zip((home, laptop), invitations, strict=True):
        mark = f"{machine.name.upper()}_INVITATION"
        start(machine, shown("tunnels", mark).replace(mark, invitation))
    key = laptop.as_user("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/id_ed25519.pub")
    home.as_user(f"mkdir -m 700 .ssh; echo '{key}' > .ssh/authorized_keys")
    save(laptop, "~/.ssh/config", shown("tunnels", "Host home"))
    wait_for_login()
    home.cut_power()
    laptop.reboot()
    relay.reboot()
    home.boot()
    wait_for_login()
    for machine in machines:
        assert "Traceback" not in machine.must("journalctl --sync; journalctl _SYSTEMD_USER_UNIT=p2p.service")
