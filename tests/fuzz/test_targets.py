"""Runs each fuzz target on its corpus and on a fixed sequence of generated inputs."""

import tempfile
from itertools import islice
from pathlib import Path

from twisted.logger import LogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.fuzz import bodies, targets
from tests.fuzz.choices import Choices
from tests.fuzz.core import STEPS, CoreScenario
from tests.fuzz.engine import inputs
from tests.fuzz.framing import lines_of
from tests.fuzz.shell import SMALL, CheckingShell
from tests.fuzz.targets import CORPUS, TARGETS, Target
from tests.fuzz.values import TITLES, FrameGenerator
from tests.fuzz.watch import FuzzRunner
from tests.scale import sized
from twisted_p2p.core import wire
from twisted_p2p.core.memberlist.roster import Roster
from twisted_p2p.core.trunks.trunk import Channel
from twisted_p2p.core.wire import codec
from twisted_p2p.nodes.codec import messages

RUNS = {
    "log-file": sized(20, 100),
    "framing": sized(300, 1500),
    "chunks": sized(200, 1500),
    "decoding": sized(500, 3000),
    "frames": sized(200, 1000),
    "bodies": sized(500, 3000),
    "messages": sized(50, 300),
    "core": sized(10, 300),
    "pieces": sized(30, 150),
    "zstd": sized(30, 300),
    "trunk": sized(30, 300),
    "archive": sized(200, 1000),
    "dictionary": sized(60, 300),
}
"""The number of generated inputs per target. The smaller sequence is the start of the full one, which CI runs."""
DEFAULT_RUNS = sized(30, 100)


class CorpusTests(SynchronousTestCase):
    """One test per target, named after it. The corpora include all earlier findings."""

    def run_target(self, name: str) -> None:
        """Run a target on its corpus, and then on mutations of it."""
        target = TARGETS[name]
        corpus = target.corpus()
        for data in islice(inputs(corpus, target.length, seed=1), len(corpus) + RUNS.get(name, DEFAULT_RUNS)):
            try:
                target.call(data)
            except Exception as error:
                file = Path(self.mktemp()).absolute()
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(data)
                raise AssertionError(f"To reproduce: python -m tests.fuzz {name} --replay {file}") from error

    def test_framing(self) -> None:
        """Line splitting does not depend on read boundaries."""
        self.run_target("framing")

    def test_chunks(self) -> None:
        """Raw chunks restore the same text for any read boundaries."""
        self.run_target("chunks")

    def test_decoding(self) -> None:
        """Any line decodes to a frame, is ignored, or raises BadFrame."""
        self.run_target("decoding")

    def test_frames(self) -> None:
        """A mutated frame is either rejected or decoded as by Python's JSON parser."""
        self.run_target("frames")

    def test_bodies(self) -> None:
        """Any signed body is rendered without terminal control characters."""
        self.patch(messages, "_log", messages.Logger(observer=LogPublisher()))
        self.run_target("bodies")

    def test_messages(self) -> None:
        """Messages that contain terminal control sequences are rendered harmlessly."""
        self.patch(messages, "_log", messages.Logger(observer=LogPublisher()))
        self.run_target("messages")

    def test_envelope(self) -> None:
        """Any envelope opens to what was sealed, or raises BadEnvelope."""
        self.run_target("envelope")

    def test_core(self) -> None:
        """The core survives any peer behaviour, keeps its state bounded, and never busy-loops."""
        self.run_target("core")

    def test_members(self) -> None:
        """A core adopts only its founder's lists, and admits no expelled peer."""
        self.run_target("members")

    def test_pieces(self) -> None:
        """A piece link matches responses to requests for any input, with linear copying."""
        self.run_target("pieces")

    def test_zstd(self) -> None:
        """Compressed chunks yield exactly the announced number of bytes, or an error."""
        self.run_target("zstd")

    def test_deflated(self) -> None:
        """Compressed lines are restored within the limits, or rejected."""
        self.run_target("deflated")

    def test_tunnel(self) -> None:
        """Any use of tunnel connections delivers a prefix of the data, and an end of file only after all of it."""
        self.run_target("tunnel")

    def test_trunk(self) -> None:
        """A trunk's channels receive the same data for any read boundaries, and all its state is released."""
        self.run_target("trunk")

    def test_folder(self) -> None:
        """No manifest changes anything outside the target, or destroys a local file."""
        self.run_target("folder")

    def test_dictionary(self) -> None:
        """A dictionary replica stays consistent under any writes, requests and pages."""
        self.run_target("dictionary")

    def test_archive(self) -> None:
        """An archive answers or rejects any request, and its client parses or rejects any response."""
        self.run_target("archive")

    def test_data_dir(self) -> None:
        """A data directory opens, or fails with a one-line error."""
        self.run_target("data-dir")

    def test_access_files(self) -> None:
        """Key files and peer lists are read, or fail with an error that reveals no key."""
        self.run_target("access-files")

    def test_bans_file(self) -> None:
        """The bans file survives a round trip, or fails with a one-line error."""
        self.run_target("bans-file")

    def test_events_file(self) -> None:
        """The end of the events file is found for any content."""
        self.run_target("events-file")

    def test_log_file(self) -> None:
        """A peer starts on a corrupted log, or reports the corruption."""
        self.run_target("log-file")

    def test_options(self) -> None:
        """The arguments of `p2p run` parse, or fail with a one-line error."""
        self.run_target("options")

    def test_invitation(self) -> None:
        """Any invitation is parsed, or rejected with a one-line error."""
        self.run_target("invitation")

    def test_nearby(self) -> None:
        """LAN discovery responds only to datagrams with the key, and without amplification."""
        self.run_target("nearby")

    def test_every_target_has_a_test_and_a_small_corpus(self) -> None:
        for name in TARGETS:
            self.assertTrue(hasattr(self, f"test_{name.replace('-', '_')}"), name)
        self.assertEqual(sorted(folder.name for folder in CORPUS.iterdir()), sorted(TARGETS))
        files = [file for file in CORPUS.rglob("*") if file.is_file()]
        self.assertLess(sum(file.stat().st_size for file in files), 300 * 1024)


class TargetSensitivityTests(SynchronousTestCase):
    """The targets detect injected bugs."""

    def test_framing_target_detects_a_splitter_that_ignores_the_line_limit(self) -> None:
        self.assertEqual(lines_of(b"a\nbcd\ne\n", 2), ([b"a"], True))
        self.patch(targets.fuzz_framing.__globals__["LineSplitter"], "_is_too_long", lambda self, *line: False)
        self.assertRaises(AssertionError, targets.fuzz_framing, bytes([1, 5 << 3]) + b"abcd\n")

    def test_decoding_target_detects_a_decoder_that_returns_a_wrong_frame(self) -> None:
        line = b'{"title":"#PING","n":1,"n":2,"x":{"y":1,"y":2}}'
        targets.fuzz_decoding(line)
        self.patch(codec, "_check_duplicate_keys", lambda line: None)
        self.patch(wire, "decode", lambda line: wire.Ping(3))
        self.assertRaises(AssertionError, targets.fuzz_decoding, line)

    def test_members_target_detects_a_core_that_admits_every_peer(self) -> None:
        self.patch(Roster, "admits", lambda self, peer: True)
        error = self.assertRaises(AssertionError, targets.fuzz_members, bytes(8))
        self.assertIn("an expelled peer is admitted", str(error))

    def test_trunk_target_detects_held_bytes_that_are_never_released(self) -> None:
        self.patch(Channel, "_take_held", lambda self: bytes(self._held))
        error = self.assertRaises(AssertionError, targets.fuzz_trunk, (CORPUS / "trunk" / "channels").read_bytes())
        self.assertIn("held bytes", str(error))

    def test_output_check_detects_each_kind_of_control_character(self) -> None:
        for text in ("\x1b[2J\n", "\x07\n", "\x7f\n", "\u009b\n", "\u202e\n", "\u2066\n", "\u2028\n", "\r\n", "\n\n"):
            self.assertRaises(AssertionError, bodies.check_shown, text.encode(), 1)

    def test_shell_detects_an_unbounded_table(self) -> None:
        shell = CheckingShell(SMALL)
        shell.check_tables()
        shell.core.detection.suspicions |= dict.fromkeys(map(str, range(1000)))  # type: ignore[arg-type]
        error = self.assertRaises(AssertionError, shell.check_tables)
        self.assertIn("FailureDetector.suspicions has 1000 entries", str(error))

    def test_shell_detects_a_busy_loop(self) -> None:
        shell = CheckingShell(SMALL)

        def again() -> None:
            shell.core.turn.timers.after(0.0, again)

        again()
        self.assertIn("woken", str(self.assertRaises(AssertionError, shell.pass_time, 1.0)))

    def test_generators_produce_every_frame_type_and_step(self) -> None:
        for title in TITLES:
            for seed in range(20):
                values = FrameGenerator(Choices(bytes((seed * 37 + n * 11) % 256 for n in range(2000))))
                line = wire.encode(values.frame(title))
                self.assertIn(title.encode(), line)
                self.assertIsNotNone(wire.decode(line))
        self.assertEqual(len(STEPS), 32)
        for step in STEPS:
            choices = Choices(b"\x01" * 400)
            shell = CheckingShell(SMALL)
            play = CoreScenario(choices, shell, FrameGenerator(choices, shell.hashes))
            play.add_neighbour()
            step(play)


class FuzzRunnerTests(SynchronousTestCase):
    """Tests for the reporting of a fuzzing run."""

    def test_failing_input_is_saved_and_ends_the_run_with_exit_code_1(self) -> None:

        def fail(data: bytes) -> None:
            if data == b"bad":
                raise ValueError("as it should")

        folder = Path(self.mktemp())
        watch = FuzzRunner(Target("failing", fail, 10), 10, folder)
        self.assertTrue(watch.run(b"good"))
        self.assertFalse(watch.run(b"bad"))
        assert watch.found is not None
        self.assertEqual((watch.found.read_bytes(), watch.end()), (b"bad", 1))

    def test_run_without_findings_ends_after_the_requested_count_with_exit_code_0(self) -> None:
        watch = FuzzRunner(Target("fine", lambda data: None, 10), 3, Path(tempfile.gettempdir()))
        self.assertEqual([watch.run(b"") for _ in range(3)], [True, True, False])
        self.assertEqual(watch.end(), 0)
        self.assertIn("fine: 3 runs", watch.summary())

    def test_same_seed_generates_the_same_inputs(self) -> None:
        several = [[*islice(inputs([b"abc", b"defg"], 20, seed), 50)] for seed in (1, 1, 2)]
        self.assertEqual(several[0], several[1])
        self.assertNotEqual(several[0], several[2])
        self.assertLessEqual(max(map(len, several[0])), 20)
        self.assertEqual(several[0][:2], [b"abc", b"defg"])
