"""The argument `network_key` on real sockets."""

import logging

import pytest

from twisted_p2p import JoinError, Network

KEY, OTHER_KEY = "hunter2-0123456789abcdef", "another-0123456789abcdef"


def test_key_equals_its_file_and_is_neither_logged_nor_stored_nor_replaced(tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(KEY, "ascii")
    with Network(network_key=KEY, data_dir=tmp_path / "data") as host:
        with Network(network_key_file=tmp_path / "key") as guest:
            guest.join_network(*host.address)
        with Network(network_key=OTHER_KEY) as stranger, pytest.raises(JoinError, match="another network"):
            stranger.join_network(host.invite())
    assert KEY not in caplog.text
    assert not [each for each in (tmp_path / "data").rglob("*") if each.is_file() and KEY.encode() in each.read_bytes()]


def test_data_directory_with_another_key_admits_no_stranger(tmp_path):
    with Network(network_key=KEY, data_dir=tmp_path) as host:
        host.broadcast("private")
    with (
        Network(network_key=OTHER_KEY, data_dir=tmp_path) as host,
        Network(network_key=OTHER_KEY) as stranger,
        pytest.raises(JoinError),
    ):
        stranger.join_network(*host.address, timeout=1)
