"""A genesis with `join` starts alone only if that list includes its own address."""

import pytest

from tests.live.patient import PATIENT
from tests.live.processes import free_port
from tests.live.together import wait_refusal
from twisted_p2p import JoinError, Network


def test_unlisted_genesis_is_told_to_list_itself_and_then_starts_alone() -> None:
    own, absent = ("127.0.0.1", free_port()), ("127.0.0.1", free_port())
    with Network(port=own[1], genesis=True, join=[absent], config=PATIENT) as peer, pytest.raises(JoinError) as caught:
        peer.join_network(timeout=1)
    assert str(caught.value).endswith(f"join= includes its own address. This peer is at 127.0.0.1:{own[1]}.")
    with Network(port=own[1], genesis=True, join=[absent, own], config=PATIENT) as peer:
        peer.join_network()
        assert not peer.peers


def test_genesis_that_is_refused_gets_no_advice_that_would_hide_the_cause() -> None:
    with (
        Network(genesis=True, network_key="a" * 32, config=PATIENT) as seed,
        Network(genesis=True, join=[seed.address], network_key="b" * 32, config=PATIENT) as peer,
    ):
        error = wait_refusal(lambda timeout: peer.join_network(timeout=timeout), JoinError, "does not admit")
    assert "join=" not in str(error)
