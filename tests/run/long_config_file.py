"""The tests of `test_config_file.py` that take too long for the unit suite."""

import attrs

from tests.run.test_config_file import ConfigFileCase
from twisted_p2p.core.config import Config


class ConfigFileTests(ConfigFileCase):
    """The file sets the same options as the command line."""

    def test_protocol_value_that_would_hang_or_spin_the_peer_is_refused_by_name(self) -> None:
        lines = [f"{key} = {value}" for key in attrs.fields_dict(Config) for value in ("-1", "inf", "-inf", "nan")]
        lines += ["ping_interval = 0", "sync_interval = 1e-9", "served_rate = 0.0", "burst = 0"]
        for line in lines:
            self.assertRegex(self.error(f"[protocol]\n{line}"), rf"\[protocol\] (cannot contain )?{line.split()[0]}\b")
