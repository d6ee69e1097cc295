"""Runs the first task and the backups of the guides from their text, and checks the effect.

`tests/examples/test_guides.py` lists the test of each guide.
"""

import json
import re
import shutil
import signal
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live import natlab
from tests.live.manual.reader import Guide, Machine, commented_output, finish
from tests.live.netlab import Lab, available
from tests.live.processes import Peers, Process, wait_until

JOINED = "Joined the network"
ALONE = "creates the network"
needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")


@pytest.fixture
def machines(tmp_path: Path, forks: bool) -> Iterator[list[Machine]]:
    """Provide two machines on one LAN."""
    if reason := available():
        pytest.skip(reason)
    with Lab(hosts=2) as lab:
        made = [Machine(host, Peers(tmp_path / host.address, forks)) for host in lab.hosts]
        for machine in made:
            machine.folder.mkdir()
        yield made
        for machine in made:
            machine.peers.destroy()


@pytest.fixture
def machine(machines: list[Machine]) -> Machine:
    return machines[0]


def started(process: Process, text: str = " is up") -> Process:
    process.wait_output(text)
    return process


def assert_lines_arrive(first: Process, second: Process) -> None:
    """Check that a line typed at either console appears at the other."""
    for number, (sender, receiver) in enumerate([(first, second), (second, first)]):
        sender.say(f"line {number}")
        receiver.wait_output(f"line {number}\n")


def join_by_invitation(machine: Machine, line: str, invitation: str) -> Process:
    peer = machine.start(line)
    peer.say(invitation.strip())
    return started(peer, JOINED)


def run_program(machine: Machine, program: str) -> None:
    """Run a program to its end, and check that it prints what its comments say."""
    assert finish(machine.start_program(program)) == commented_output(program)


def inserted(program: str, lines: str, before: str) -> str:
    """Add lines to the `with` block of a program, above the line that starts with `before`."""
    assert f"\n    {before}" in program
    return program.replace(f"\n    {before}", f"\n{textwrap.indent(lines, '    ')}    {before}")


@pytest.mark.skipif(not shutil.which("sqlite3"), reason="needs the SQLite shell")
def test_archive_stores_a_message_which_its_export_history_and_restored_backup_have(machine: Machine) -> None:
    guide = Guide("archive")
    archive = started(machine.start(guide.step("p2p archive")), "Archiving")
    peer = started(machine.start(guide.step("p2p run")), JOINED)
    peer.say(guide.inline("hello"))
    select = guide.step("SELECT value")
    assert wait_until(lambda: machine.run(select), "the archived message") == select.rpartition("# ")[2] + "\n"
    assert "archive" in machine.run(guide.inline("p2p peers"))

    machine.run("p2p send --port 5051 --topic orders tea")
    wait_until(lambda: "tea" in machine.run(select), "the archived order")
    guide.skip_to("## Querying the database")
    machine.run(guide.step("query=") + "\n" + guide.step("> orders.csv"))
    assert re.fullmatch(r"time,name,message\n.*,tea\n", (machine.folder / "orders.csv").read_text(encoding="utf-8"))

    guide.skip_to("## Reading the full history")
    started(machine.start(guide.step("p2p follow")), "hello\n").stop()
    program = guide.step("all_messages")
    started(machine.start_program(program), "orders tea\n").stop()

    guide.skip_to("## Backups and disk usage")
    machine.run(guide.step("VACUUM INTO"))
    assert machine.run(guide.step("count(*)")) == "2\n"
    for process in peer, archive:
        process.stop(signal.SIGINT)
    # Without the logs of both peers, the messages can come only from the backup.
    shutil.rmtree(machine.folder / "state")
    started(machine.start(guide.step("p2p archive")), "Archiving")
    started(machine.start_program(program), "orders tea\n")


def test_dictionary_changes_arrive_at_the_watcher_of_a_second_peer(machine: Machine) -> None:
    guide = Guide("dictionary")
    started(machine.start(guide.step("p2p run")), ALONE)
    started(machine.start(guide.step("p2p run")), JOINED)
    watcher = machine.start(guide.step("p2p watch"))
    machine.run(guide.step("p2p set"))
    watcher.wait_output(change := guide.output())
    run_program(machine, guide.step("when_complete"))
    watcher.wait_output(change.replace("ann", "bob").replace("3", "4"))


def test_python_shop_prints_the_order_and_quotes_a_price_with_each_api(machine: Machine) -> None:
    guide = Guide("python")
    shop, buyer, printed = guide.step("subscribe"), guide.step("broadcast"), guide.output()

    def serve(program: str, *clients: str, more: str = "") -> None:
        process = started(machine.start_program(program), "is open")
        for client in clients:
            run_program(machine, client)
        process.wait_output(printed + more)
        process.stop(signal.SIGINT)

    serve(shop, buyer)
    guide.skip_to("## Direct messages and RPC")
    shop = inserted(shop, guide.step("on_direct"), "peer.join_network")
    buyer += textwrap.indent(guide.step("peer.ask"), "    ")
    serve(shop, buyer)
    guide.skip_to("## asyncio API")
    serve(guide.step("AsyncNetwork"), buyer)
    buyer_in_a_loop = Guide("processes", "reference").step("AsyncioSelectorReactor")
    serve(guide.step("reactor.run"), buyer, buyer_in_a_loop, more="orders.us {'item': 'coffee'}\n")


def test_handler_of_a_node_under_asyncio_run_awaits_asyncio_in_a_task(machine: Machine) -> None:
    guide = Guide("processes", "reference")
    guide.skip_to("## Using the asyncio reactor")
    program, registration = guide.step("AsyncioSelectorReactor"), guide.step("Deferred.fromFuture")
    handler = "from twisted.internet.defer import Deferred\nasync def quote(_): return await asyncio.sleep(0.01, 7)\n"
    call = "assert await node.ask_any(0, 'quotes').asFuture(loop) == 7"
    program = program.replace("(loop))", "(loop), genesis=True)").replace(
        "await node.join_network().asFuture(loop)", call
    )
    run_program(machine, inserted(program, handler + registration, "node.startService"))


@pytest.mark.nightly
@pytest.mark.parametrize("reads_log", [False, True])
def test_late_subscription_misses_the_order_unless_it_reads_the_log(machine: Machine, reads_log: bool) -> None:
    guide = Guide("python")
    shop, buyer = guide.step("subscribe"), guide.step("broadcast")
    late = f'input()\norders = peer.subscribe("orders.*", after={0 if reads_log else None})\n'
    process = started(machine.start_program(inserted(shop, late + 'print("ready")\n', "for order")), "is open")
    run_program(machine, buyer)
    process.say("")
    process.wait_output("ready\n")
    run_program(machine, buyer.replace("tea", "milk"))
    process.wait_output("milk")
    assert ("tea" in process.stdout) == reads_log, process.output


def test_validation_program_accepts_one_payment_and_bans_the_cheat(machine: Machine) -> None:
    program = Guide("validation").step("validate")
    process = machine.start_program(program)
    assert finish(process) == commented_output(program)
    assert "discarded 1 message" in process.stderr


@pytest.mark.nightly
@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl(1)")
def test_access_control_admits_the_invited_machine_and_refuses_it_without_the_key(machines: list[Machine]) -> None:
    guide, (first, second) = Guide("access-control"), machines
    first.run(guide.step("openssl rand"))
    assert (first.folder / "network.key").stat().st_mode & 0o077 == 0
    genesis = started(first.start(guide.step("--genesis")))
    invitation = first.run(guide.step("p2p invite"))
    assert_lines_arrive(genesis, join_by_invitation(second, guide.step("--join -"), invitation))
    started(second.start(f"p2p run --join {first.host.address}:5050"), "does not admit this peer")


@pytest.mark.nightly
def test_blockchain_peers_share_a_mined_block_and_a_payment(machine: Machine) -> None:
    guide = Guide("blockchain")
    one, two = (started(machine.start(guide.step("blockchain.py")), "You are") for _ in range(2))
    one.say(guide.inline("mine"))
    two.wait_output("Block 1 by")
    one.say(guide.inline("pay").replace("PEER", re.findall(r"You are (\w+)", two.stdout)[0]).replace("AMOUNT", "5"))
    two.wait_output("payments: 1\n")


@pytest.mark.nightly
def test_files_command_that_the_sender_prints_copies_the_file(machines: list[Machine]) -> None:
    sender, receiver = machines
    (sender.folder / "film.mkv").write_bytes(content := bytes(range(256)) * 1000)
    share = started(sender.start(Guide("files").step("--once")), "p2p fetch ")
    receiver.run(re.findall(r"(?m)^p2p fetch .*", share.output)[0])
    finish(share)
    assert (receiver.folder / "film.mkv").read_bytes() == content


@pytest.mark.nightly
def test_folders_commands_and_program_copy_all_but_the_excluded_file(machines: list[Machine]) -> None:
    guide, (ann, bob) = Guide("folders"), machines
    run = guide.inline("p2p run")
    started(ann.start(run), ALONE)
    started(bob.start(run), JOINED)
    (ann.folder / "project").mkdir()
    for name in "notes.txt", "scratch.tmp":
        (ann.folder / "project" / name).write_text(name, encoding="utf-8")
    ann.run(guide.step("p2p share"))
    guide.skip_to("On another machine")
    bob.run(guide.step("p2p fetch"))
    finish(ann.start_program(guide.step("alice.share")))
    for machine in machines:
        files = [path for path in (machine.folder / "copy").iterdir() if path.is_file()]
        assert {path.name: path.read_text(encoding="utf-8") for path in files} == {"notes.txt": "notes.txt"}


@pytest.mark.nightly
def test_members_commands_and_program_admit_bob_and_expel_him(machines: list[Machine]) -> None:
    guide, (ann, bob) = Guide("members"), machines
    founder = started(ann.start(guide.inline("p2p run")))
    invitation = ann.run(guide.step("p2p invite bob"))
    member = join_by_invitation(bob, guide.step("--join -"), invitation)
    assert_lines_arrive(founder, member)
    assert "bob" in bob.run(guide.step("p2p members"))
    ann.run(guide.step("p2p expel"))
    member.wait_output("expelled")
    assert "'bob'" in finish(ann.start_program(guide.step("invite(name")))


def found_network(ann: Machine, bob: Machine) -> tuple[Process, Process]:
    """Start a founder and a member, each with the data directory `data`."""
    founder = started(ann.start("p2p run --genesis --lan --data-dir data --about nick=ann"))
    return founder, join_by_invitation(bob, "p2p run --lan --data-dir data --join -", ann.run("p2p invite bob"))


@pytest.mark.nightly
def test_backup_of_the_founders_key_lets_a_member_expel_the_lost_founder(machines: list[Machine]) -> None:
    guide, (ann, bob) = Guide("members"), machines
    founder, member = found_network(ann, bob)
    assert_lines_arrive(founder, member)
    guide.skip_to("## Backing up the founder's key")
    founder.stop(signal.SIGKILL)
    member.stop(signal.SIGINT)
    shutil.copy(ann.folder / "data" / guide.inline("founder.key"), bob.folder / "data")
    started(bob.start("p2p run --lan --data-dir data"))
    assert "ann" in bob.run("p2p members")
    bob.run(guide.inline("p2p expel"))
    bob.run("p2p invite carol")
    assert not re.search(r"(?m)^ann\b", bob.run("p2p members"))


@pytest.mark.nightly
def test_member_that_is_restored_from_its_key_alone_is_readmitted(machines: list[Machine]) -> None:
    guide, (ann, bob) = Guide("backup"), machines
    founder, member = found_network(ann, bob)
    founder.say("before the loss")
    member.wait_output("before the loss")
    member.stop(signal.SIGINT)
    guide.skip_to("## Restoring a member")
    (bob.folder / "restored").mkdir(mode=0o700)
    shutil.copy(bob.folder / "data" / guide.inline("key"), bob.folder / "restored")
    invitation = ann.run(guide.inline("p2p invite"))
    restored = join_by_invitation(bob, f"p2p run --data-dir restored {guide.inline('--join')}", invitation)
    assert_lines_arrive(founder, restored)
    assert bob.run("p2p id --data-dir restored") == bob.run("p2p id --data-dir data")


@pytest.mark.nightly
def test_messenger_delivers_a_message_and_shows_its_tick(machine: Machine) -> None:
    guide = Guide("messenger")
    ann, bob = (started(machine.start(guide.step("messenger.py")), "ready ") for _ in range(2))
    ann.say(guide.inline("@bob"))
    bob.wait_output("hello")
    ann.wait_output(guide.inline("✓"))


@pytest.mark.nightly
@needs_curl
def test_monitoring_commands_show_the_status_and_the_metrics(machine: Machine) -> None:
    guide = Guide("monitoring")
    started(machine.start(guide.step("--web")), "The web page is at")
    assert "in the network p2p" in machine.run(guide.step("p2p status"))
    assert "# TYPE p2p_warning" in machine.run(guide.step("/metrics"))


@pytest.mark.nightly
@pytest.mark.skipif(not shutil.which("nft"), reason="needs nftables")
def test_lan_peers_find_each_other_through_firewalls_with_only_the_guides_ports(machines: list[Machine]) -> None:
    """Like ufw and firewalld, the rules drop incoming packets unless they belong to a connection."""
    guide = Guide("networking")
    ports = re.findall(r"ufw allow (\d+)/(\w+)", guide.text)
    assert ports == re.findall(r"--add-port=(\d+)/(\w+)", guide.text)
    rules = "".join(f"{protocol} dport {port} accept; " for port, protocol in ports)
    chain = f"type filter hook input priority 0; policy drop; iif lo accept; ct state established accept; {rules}"
    for machine in machines:
        machine.run(f"nft 'table inet firewall {{ chain input {{ {chain} }}; }}'")
    run = guide.step("--lan")
    first = started(machines[0].start(run), ALONE)
    assert_lines_arrive(first, started(machines[1].start(run), JOINED))


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl(1)")
def test_relay_of_the_networking_guide_needs_its_key_and_connects_two_homes(peers: Peers) -> None:
    if reason := natlab.available():
        pytest.skip(reason)
    guide = Guide("networking")
    guide.skip_to("### Setting up a relay")
    with natlab.NatLab(public=1, machines=[1, 1]) as lab:
        server, *homes = (Machine(host, peers) for host in (lab.public[0], lab.lans[0][0], lab.lans[1][0]))

        def step(expected: str) -> str:
            return guide.step(expected).replace("203.0.113.7", server.host.address)

        server.run(step("openssl rand"))
        relay, join = step("--genesis"), step("--join")
        refused = server.start(relay.replace("--network-key-file network.key", ""))
        assert refused.wait_end() == 1 and "--open" in refused.stderr and " is up" not in refused.output
        running = started(server.start(relay))
        assert_lines_arrive(*(started(home.start(join), JOINED) for home in homes))
        running.stop()
        started(server.start(step("--advertise")))
        peers.destroy()


@pytest.mark.nightly
@needs_curl
def test_curl_subscriber_prints_the_order_that_curl_sends(machine: Machine) -> None:
    guide = Guide("other-languages")
    started(machine.start(guide.step("--web")), ALONE)
    # The response header shows that the subscription exists.
    subscriber = started(machine.start(f"exec {guide.step('curl -N')} --dump-header -"), "200 OK")
    machine.run(guide.step("--json"))
    (event,) = subscriber.wait_for(lambda: re.findall(r"(?m)^data: (.*tea.*)", subscriber.stdout), "the order")
    assert {"item": "tea"} in json.loads(event).values()


@pytest.mark.nightly
def test_doctor_finds_no_problem_in_a_new_network(machine: Machine) -> None:
    guide = Guide("troubleshooting")
    started(machine.start(guide.inline("p2p run")), ALONE)
    assert re.search(r"(?m)^ok +joined", machine.run(guide.step("p2p doctor")))


@pytest.mark.nightly
def test_twistd_application_logs_the_payment(machine: Machine) -> None:
    guide = Guide("twistd")
    (machine.folder / f"{guide.inline('coin')}.py").write_text(guide.step("def setup"), encoding="utf-8")
    logged = guide.inline("Received")
    application = started(machine.start(guide.step("--app")), "Listening on")
    started(machine.start(guide.step("p2p run")), JOINED)
    machine.run(guide.step("p2p send"))
    application.wait_output(logged)


@pytest.mark.nightly
@needs_curl
def test_web_ui_is_served_at_the_guides_address(machine: Machine) -> None:
    guide = Guide("web-ui")
    started(machine.start(guide.step("--web")), "The web page is at")
    assert "<html" in machine.run("curl --fail " + re.findall(r"<(http://127\S+)>", guide.text)[0])
