"""Ends a join's search for history before the join's timeout.

One old member behind a firewall would otherwise fail every join with a short timeout, although the contact has admitted
the peer. The peer joins with the history that it has been offered, and warns if older members may have more.

The same deadline ends the wait of a returning peer for its former peers, in a join without an address.
"""

from twisted.internet.defer import Deferred

from twisted_p2p.core.joining.view import is_returning
from twisted_p2p.core.shell_interface import IPeerShell

MARGIN = 0.5
"""The seconds in which the search ends and the join completes."""


def limit_history_search(shell: IPeerShell, joined: Deferred[None], timeout: float) -> None:
    """Let the peer wait for no older member during the last moments of a pending join."""
    if timeout <= MARGIN and not is_returning(shell.core):
        return
    timer = shell.clock.callLater(max(0.0, timeout - MARGIN), lambda: shell.core.hurry_join(True))

    def on_ended[T](result: T) -> T:
        if timer.active():
            timer.cancel()
        else:
            shell.core.hurry_join(False)
        return result

    joined.addBoth(on_ended)
