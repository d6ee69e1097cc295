"""Checks the receipts and request results of simulated peers.

Each check takes the peers to check (`members`) and returns a list of violation messages.
"""

from collections.abc import Sequence
from functools import partial
from math import ceil

from twisted_p2p.core.actions import PollUpdate, RequestReceived
from twisted_p2p.core.broadcast.echo import WAVE_RATE
from twisted_p2p.core.shell_interface import ApplicationEvent
from twisted_p2p.core.wire import BATCH_ID
from twisted_p2p.sim.message_index import delivered
from twisted_p2p.sim.peer import SimPeer
from twisted_p2p.sim.world import World

RESPONSE_TIMEOUT = 10.0
"""Virtual seconds within which every peer must respond to a receipt query or a poll."""
_QUERIES_AT_ONCE = int(WAVE_RATE) // 5
"""How many simultaneous receipt queries stay well within the rate limit. Each repeats its wave twice a second."""
_RESTART_FACTOR = 3
"""A receipt may take this much longer if a peer restarts meanwhile. It then misses the first, frequent waves."""
_PEERS_PER_TIMEOUT = 20
"""The network size for which one `RESPONSE_TIMEOUT` suffices for a receipt."""


def receipts_accurate(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Check that every peer that a receipt lists as having a message has received that message.

    The check is skipped if there are hostile peers, because they can claim to have any message.
    """
    found: list[str] = []
    asking = [peer for peer in world.peers if peer.seen]
    if not asking or world.hostile_ids:
        return found
    holders: dict[str, set[bytes]] = {}
    for peer in world.peers:
        handed = holders.setdefault(peer.peer, set())
        for messages in delivered(peer).values():
            handed.update(messages)
    excused = {peer.peer for peer in world.peers if peer.is_old_copy}
    for peer in asking:
        said = {message[BATCH_ID].decode(): message for _, message in peer.sent}
        for caller, receipt in peer.seen.items():
            message = said.get(peer.asked.get(caller, ""))
            for other in receipt.has if receipt is not None and message is not None else ():
                if message not in holders.get(other, ()) and other not in excused:
                    found.append(f"receipts: {peer} has a receipt that wrongly lists {other[:6]} as having {message!r}")
    return found


def receipts_complete(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Check that each member soon gets a complete receipt for its last broadcast since it last started.

    This holds only once the network has settled. Each wave crosses most links, so the members ask in batches that stay
    within the rate limit on waves. A large network gets more time, and so does one with packet loss, where a
    single retransmission can make a wave expire.
    """
    senders = [peer for peer in members if peer.sent]
    timeout = RESPONSE_TIMEOUT * max(1, ceil(len(senders) / _PEERS_PER_TIMEOUT)) * (2 if world.loss else 1)
    batches = [senders[first : first + _QUERIES_AT_ONCE] for first in range(0, len(senders), _QUERIES_AT_ONCE)]
    found = [violation for batch in batches for violation in _incomplete_receipts(world, batch, timeout)]
    return found + receipts_accurate(world, members)


def _incomplete_receipts(world: World, senders: Sequence[SimPeer], timeout: float) -> list[str]:
    asked = {peer: peer.ask_who_has(peer.sent[-1][1], _RESTART_FACTOR * timeout) for peer in senders}
    lives = {peer: peer.lives for peer in world.peers}
    found = list[str]()
    for second in range(ceil(_RESTART_FACTOR * timeout)):
        if second >= timeout and all(peer.lives == before for peer, before in lives.items()):
            break
        world.run(1)
        # A commit failure that was scheduled earlier can still restart a peer, which ends its open `who_has` calls.
        receipts = {peer: peer.seen.get(caller) for peer, caller in asked.items() if peer.lives == lives[peer]}
        found = [f"receipts: {peer} has {each}" for peer, each in receipts.items() if each and not each.complete]
        if not found:
            break
    return found


def all_members_respond(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Check that every member of a settled network responds to a poll before its timeout."""
    asking, *others = members
    results = list[PollUpdate]()

    def note(event: ApplicationEvent) -> None:
        if isinstance(event, PollUpdate) and event.caller == 0:
            results.append(event)

    def answer(peer: SimPeer, asked: RequestReceived) -> None:
        peer.run(lambda core, now: core.answer(asked.peer, asked.number, b"1", "", now))

    for peer in others:
        peer.on_asked = partial(answer, peer)
    lives = {peer: peer.lives for peer in members}
    asking.listeners = [*asking.listeners, note]
    asking.run(lambda core, now: core.ask_all(0, "", b"1", RESPONSE_TIMEOUT, now))
    world.run_until(lambda: results, RESPONSE_TIMEOUT - 1)
    # A commit failure that was scheduled earlier can still stop a peer, just as it sends or receives the poll.
    if not results and not (asking.running and asking.lives == lives[asking]):
        asking.on_asked = partial(answer, asking)  # it may restart in time to receive the next poll
        return all_members_respond(world, others) if others else []
    if len(results) != 1:
        return [f"requests: {asking} has {len(results)} results for one poll"]
    survivors = [peer for peer in others if peer.running and peer.lives == lives[peer]]
    silent = [peer.name for peer in survivors if peer.peer not in results[0].answers]
    return [f"requests: {asking} has no response from {', '.join(silent)}"] if silent else []


def requests_completed(world: World, members: Sequence[SimPeer]) -> list[str]:
    """Check that each direct request has exactly one result, and that no request was delivered twice."""
    found = [
        f"requests: {peer} has the results {ends} for request {key}"
        for peer in members
        for key, ends in peer.request_results.items()
        if len(ends) != 1
    ]
    return found + [
        f"requests: {peer} received request {n} {times} times"
        for peer in members
        for n, times in peer.request_counts.items()
        if times > 1
    ]
