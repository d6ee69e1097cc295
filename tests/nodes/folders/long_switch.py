"""Updates that are killed at each system call, or disturbed at random steps."""

import contextlib
from collections import Counter
from itertools import count

from tests.nodes.folders.disturbed import play_disturbed
from tests.nodes.folders.histories import InjectedCrash, crashing
from tests.nodes.folders.mirrors import play_mirror
from tests.nodes.folders.small_disks import without_hard_links
from tests.nodes.folders.test_interference import needs_links
from tests.nodes.folders.test_switch import SwitchCase
from tests.nodes.folders.trees import read_files
from tests.scale import sized


class DisturbanceTests(SwitchCase):
    def test_kill_at_any_system_call_is_resumed_without_conflicts_or_a_second_download(self) -> None:
        old = {"a": b"1", "b": b"2", "old": b"3", "type": b"4"}
        new = {"a": b"5", "b": b"5", "new": b"3", "type/file": b"6"}
        for has_links in (True, False):
            for calls in count():
                self.setUp()
                self.apply(old)
                staged = list[bytes]()
                self.before_switch = lambda staged=staged: staged.extend(self.downloaded)
                with contextlib.nullcontext() if has_links else without_hard_links():
                    with contextlib.suppress(InjectedCrash), crashing(calls):
                        self.apply(new)
                        break
                    self.before_switch = None
                    result = self.apply(new)
                self.assertEqual((read_files(self.root), result.conflicts, result.failed), (new, {}, {}))
                self.assertTrue({*self.downloaded}.isdisjoint([*staged, b"3"]), f"after {calls} calls")

    def test_disturbed_updates_lose_no_local_edit_and_replace_nothing_during_a_download(self) -> None:
        seen = sum((play_disturbed(seed) for seed in range(sized(15, 100))), Counter[str]())
        self.assertEqual({*seen}, {"check", "edit", "version", "kill", "full disk", "lacked room", "incomplete"})

    @needs_links
    def test_doctor_passes_only_for_a_right_mirror_and_the_mirror_recovers(self) -> None:
        seen = sum((play_mirror(seed) for seed in range(sized(18, 100))), Counter[str]())
        damage, uses = {"emptied", "restored", "deleted", "edited"}, {"written", "consumed", "rolled back"}
        self.assertEqual({*seen}, {*damage, *uses, "reported", "unreadable", "fitted", "full", "refused"})
