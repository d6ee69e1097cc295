"""`p2p send --store` to a member that is never online together with the sender."""

from pathlib import Path

from tests.live.cli.live_command import shell
from tests.live.processes import Peers, TwistdPeer, wait_until


def test_post_reaches_a_member_that_is_off_and_its_receipt_returns(peers: Peers, tmp_path: Path) -> None:
    def p2p(command: str, code: int = 0, at: str = "server") -> str:
        ended = shell(tmp_path, f"p2p {command}", P2P_DATA_DIR=str(tmp_path / at))
        assert ended.returncode == code, ended.stderr
        return ended.stdout + ended.stderr

    def start(name: str, *options: str, join: TwistdPeer | None = None) -> TwistdPeer:
        peer = peers.peer("--data-dir", str(tmp_path / name), "--about", f"nick={name}", *options, join=join)
        peer.wait("ready")
        return peer

    def invite(name: str) -> str:
        return p2p(f"invite {name}", at="carrier").split()[0]

    carrier = start("carrier", "--genesis", "--port", "0")
    server, device = start("server", "--join", invite("server")), start("device", "--join", invite("pump"))
    wait_until(lambda: device.peer[:8] in p2p("members"), "the member list")
    device.stop()

    assert "cannot go to a nickname" in p2p("send --to device --store open", code=1)
    assert p2p("send --to ' PUMP ' --store --topic valve open") == ""
    assert "has not confirmed the post" in p2p("send --to pump --store --wait-all --timeout 1 close", code=1)
    assert f"2 awaiting a receipt: 2 to pump ({device.peer[:8]})" in p2p("status")
    server.stop()

    device = start("device", join=carrier)
    device.wait("message", message="open", topic="valve", to=device.peer, peer=server.peer)
    device.wait("message", message="close", to=device.peer)
    device.wait_output("server (private) #valve open")
    p2p("send done", at="device")
    device.stop()

    start("server", join=carrier).wait_messages("done")
    wait_until(lambda: "awaiting a receipt" not in p2p("status"), "the receipt")
    carrier.wait_messages("done")
    assert [event["message"] for event in carrier.find("message")] == ["done"]
