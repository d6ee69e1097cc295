"""Followed folders in `p2p status`, `p2p doctor`, the metrics and the responses for the web UI."""

import io
import json
import re
import shlex
from typing import get_args

import msgspec

from tests.cli.test_entrypoint import PARSER, CommandCase
from tests.nodes.folders.test_following import ROUND, FollowerCase
from tests.nodes.folders.trees import read_files, write_tree
from tests.systems import posix_only
from twisted_p2p.cli.client import RequestRejected
from twisted_p2p.nodes.folders.following import FollowProblem, ProblemCode
from twisted_p2p.web.metrics import render_metrics
from twisted_p2p.web.monitor.doctor import run_checks
from twisted_p2p.web.monitor.followers import PROBLEM_ADVICE, check_followers
from twisted_p2p.web.monitor.overview import NodeOverview
from twisted_p2p.web.responses import FollowedFolder


class FollowerStatusTests(FollowerCase):
    run_p2p, printed = CommandCase.run_p2p, CommandCase.printed

    def follow(self, **fields):
        self.out, self.err = io.StringIO(), io.StringIO()
        self.overview = NodeOverview(self.bob, self.network.world.seconds, followers=[super().follow(**fields)])
        self.overview.start()

    def metrics(self):
        return render_metrics(self.overview.findings).decode()

    def test_current_copy_is_shown_with_its_version_and_confirmation(self):
        version = self.share()["version"]
        self.follow()
        line = re.escape(f"project@{self.ann.peer[:32]} in {self.target}: published ")
        for command in ("status", "doctor"):
            self.assertEqual(self.run_p2p(command), 0)
            self.assertRegex(self.printed(), rf"{line}[3-6] s ago, confirmed [3-6] s ago\n")
        self.assertIn(f'p2p_follow_version{{entry="1"}} {float(version)!r}\n', self.metrics())
        self.assertRegex(self.metrics(), r'p2p_follow_unconfirmed_seconds\{entry="1"\} [2-6]\.')
        self.assertNotRegex(self.metrics(), r"p2p_follow_problem.* 1\.0|project")

    def test_age_counts_from_the_first_version_with_the_content_across_restarts(self):
        first = self.share()["version"]
        self.follow()
        self.network.kill(self.ann)
        self.ann = self.network.restart(self.ann)
        self.network.advance(ROUND)
        second = self.publish({})
        self.reboot()
        (entry,) = self.overview.status()["followed"]
        age = round(self.network.world.seconds() - first / 1000)
        self.assertEqual((second > first, entry["version"], entry["published_ago"]), (True, second, age))
        self.publish({"a.txt": b"second"})
        self.assertLess(self.overview.status()["followed"][0]["published_ago"], ROUND)

    def test_mistyped_name_fails_doctor_at_once_and_then_causes_a_warning(self):
        self.share()
        self.follow(name="projcet")
        self.assertEqual(self.run_p2p("doctor"), 1)
        self.assertIn("no version yet. The publisher is online, but shares no folder named 'projcet'.", self.printed())
        self.assertEqual([each["check"] for each in run_checks(self.overview.findings) if not each["ok"]], ["follow"])
        self.assertIn('p2p_follow_problem{entry="1",code="not-shared"} 1.0', self.metrics())
        self.assertEqual(self.overview.findings.codes(), [])
        self.network.advance(2 * ROUND)
        self.assertEqual(self.overview.findings.codes(), ["folder-stale"])

    @posix_only("The test splits the command as a POSIX shell does")
    def test_advised_command_repairs_the_copy_beside_its_follower(self):
        self.target = self.root / "Bob's $copy"
        write_tree(self.source, {"-my file": b"selected"})
        self.share(name="-my project")
        self.follow(name="-my project", only=("*.txt", "-my file"))
        before = read_files(self.target)
        (self.target / "-my file").unlink()
        self.network.advance(ROUND)
        self.assertEqual(self.run_p2p("doctor"), 1)
        self.assertEqual(self.run_p2p(*shlex.split(re.search("run: p2p (.*)", self.printed())[1])), 0)
        self.assertEqual(read_files(self.target), before)
        self.network.advance(ROUND)
        self.assertEqual(self.run_p2p("doctor"), 0)

    @posix_only("The test splits the command as a POSIX shell does")
    def test_advised_command_has_each_option_of_the_entry_and_selects_the_peer(self):
        def parsed():
            (check,) = check_followers([self.follower])
            options = PARSER.parse_args(shlex.split(check["do"].partition("run: p2p ")[2]))
            names = "delete", "max_delete", "adopt", "timeout", "only", "group", "data_dir", "port"
            return [getattr(options, name, None) for name in names]

        self.follow(delete=True, max_delete=0, adopt=True, timeout=86_400.0, only=("a", "b"), group="team")
        self.follower._failure = FollowProblem("differs", "")
        self.assertEqual(parsed(), [True, 0, True, 86_400, ["a", "b"], "team", str(self.data_dir), None])
        self.data_dir = None
        self.follow(timeout=1.5)
        self.follower._failure = FollowProblem("differs", "")
        self.assertEqual(parsed(), [False, None, False, 1.5, None, None, None, self.bob.port])

    def test_no_command_is_advised_for_a_healthy_copy_or_another_problem(self):
        self.share()
        self.follow()
        self.assertEqual(check_followers([self.follower])[0]["do"], "")
        self.follower._failure = FollowProblem("target", "")
        self.assertEqual(check_followers([self.follower])[0]["do"], PROBLEM_ADVICE["target"])

    def test_only_the_owner_sees_paths_and_whole_ids(self):
        self.target.write_bytes(b"a file")
        self.follow()
        self.run_p2p("status", "--json")
        (owned,) = json.loads(self.printed())["followed"]
        self.assertEqual(msgspec.convert(owned, FollowedFolder).target, str(self.target))
        self.assertIn("it is not a folder", owned["error"])
        (public,) = self.overview.status()["followed"]
        self.assertEqual((public["problem"], self.root.name in str(public)), ("target", False))
        self.follower._failure = FollowProblem("fetch", f"No peer has {'ab' * 32}.")
        self.assertEqual(self.overview.status()["followed"][0]["error"], "No peer has abababababab….")

    def test_unshare_refuses_a_followed_copy_but_no_other(self):
        self.network.result(self.bob.fetch(self.share(), self.root / "other"))
        self.follow()
        self.assertEqual(self.run_p2p("unshare", str(self.root / "other")), 0)
        for word in ("project", str(self.target)):
            self.assertRaisesRegex(RequestRejected, r"Remove that \[\[follow", self.run_p2p, "unshare", word)
        self.assertEqual([each["path"] for each in self.bob.shared_folders], [str(self.target)])

    def test_schema_accepts_the_entry_of_an_older_peer(self):
        self.follow()
        (entry,) = self.overview.status()["followed"]
        del entry["published_ago"]
        self.assertIsNone(msgspec.convert(entry, FollowedFolder).published_ago)

    def test_each_problem_has_advice_and_is_in_the_schema(self):
        (field,) = [each for each in msgspec.structs.fields(FollowedFolder) if each.name == "problem"]
        self.assertEqual(
            ([*PROBLEM_ADVICE], get_args(field.type)[1:]), ([*get_args(ProblemCode)], get_args(ProblemCode))
        )
