"""Settings are corrected until they satisfy their relations."""

import math
from typing import Any

import attrs
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.core.puppet import Puppet, Stage
from tests.logs import logged, texts
from twisted_p2p.core import wire
from twisted_p2p.core.config import LAN, TEST, WAN, Config
from twisted_p2p.core.config_rules import corrected
from twisted_p2p.settings import Settings
from twisted_p2p.testing import MemoryNetwork

MIB = 2**20
_NAMES = [name for name in attrs.fields_dict(Config) if name != "bundle_bytes"]


def correct(**settings: Any) -> tuple[Config, list[str]]:
    return corrected(attrs.evolve(LAN, **settings))


class CorrectionTests(SynchronousTestCase):
    def test_profiles_are_unchanged(self) -> None:
        for profile in (LAN, WAN, TEST):
            self.assertEqual(corrected(profile), (profile, []))

    def test_message_max_above_8_mib_needs_line_max(self) -> None:
        """Release 1.2.0 ran with any value while the messages were small, so it is corrected and not refused."""
        config, [warning] = correct(message_max=10**9)
        self.assertEqual(config, correct(message_max=8 * MIB)[0])
        self.assertIn("Using message_max=8,388,608 instead of 1,000,000,000", warning)
        self.assertEqual(correct(message_max=10**9, line_max=16 * MIB)[0].message_max, 16 * MIB)
        self.assertEqual(correct(message_max=16 * MIB, line_max=32 * MIB)[1], [])
        self.assertGreater(correct(message_max=16 * MIB, line_max=16 * MIB)[0].line_max, 16 * MIB + 4_096)

    def test_defaults_follow_a_changed_setting_without_a_warning(self) -> None:
        for changed, name, expected in (
            ({"message_max": 8 * MIB}, "early_bytes", 16 * MIB),
            ({"message_max": 8 * MIB, "early_bytes": 5}, "early_bytes", 5),
            ({"active_target": 10}, "active_max", 20),
            ({"active_max": 3}, "active_target", 3),
        ):
            config, warnings = correct(**changed)
            self.assertEqual((getattr(config, name), warnings), (expected, []))

    def test_infinity_becomes_finite(self) -> None:
        self.assertTrue(math.isfinite(correct(ban_time=math.inf)[0].ban_time))

    def test_fast_pings_need_a_higher_request_rate(self) -> None:
        self.assertEqual(correct(ping_interval=0.01)[0].ping_interval, 0.15)
        self.assertEqual(correct(ping_interval=0.01, requests_rate=1_000.0)[1], [])

    def test_small_log_is_kept_with_a_warning(self) -> None:
        events, network = (
            logged(self),
            MemoryNetwork(config=attrs.evolve(LAN, message_max=8 * MIB, retention_bytes=MIB)),
        )
        config, [warning] = network.node().shell.core.config, texts(events)
        self.assertEqual(config.retention_bytes, MIB)
        self.assertIn("message_max=8,388,608 exceeds retention_bytes=1,048,576", warning)

    @given(st.dictionaries(st.sampled_from(_NAMES), st.sampled_from([0, 1, 2, 10**9]), min_size=40))
    @example(dict.fromkeys(_NAMES, 0))
    def test_corrected_settings_need_no_further_correction(self, settings: dict[str, int]) -> None:
        config, _ = correct(**settings)
        self.assertEqual(corrected(config), (config, []))

    def test_real_and_simulated_peers_get_the_same_correction_and_warning(self) -> None:
        events, config = logged(self), attrs.evolve(LAN, page=5_000)
        self.assertEqual(Settings(config=config).config, LAN)
        self.assertEqual(MemoryNetwork(config=config).node().shell.core.config, LAN)
        self.assertEqual([text.partition(":")[0] for text in texts(events)], ["Using page=300 instead of 5,000"] * 2)

    def test_high_active_target_does_not_overfill_a_frame(self) -> None:
        stage = Stage(correct(active_target=60)[0])
        line = stage.befriend(Puppet(1))
        line.send(wire.NodesInNetwork([Puppet(number).record() for number in range(2, 125)]))
        line.send(wire.AskNodesToConnect())
        [frame] = line.take_kind(wire.ConnectableNodes)
        assert isinstance(frame, wire.ConnectableNodes)
        self.assertEqual(len(frame.nodes), 100)
