"""Tests for `PatternList`, against Git."""

import os
import random
import shutil
import subprocess
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.nodes.folders.trees import read_tree, write_tree
from tests.scale import sized
from tests.systems import posix_only
from twisted_p2p.store.folders import patterns as pattern_module
from twisted_p2p.store.folders.gitignore import parse_patterns
from twisted_p2p.store.folders.patterns import PatternList, ancestry

NAMES = ".env", "b.json", "7", "#x", "!y", "z ", "*", "line\nfeed", "]", "-"
TREE = {f"{directory}{name}": b"" for directory in ("", "a/", "a/a/", "a/docs/", "docs/", "d\n/") for name in NAMES}
PATTERNS = [
    *["**/.env", ".env", "/.env", "/*.json", "*.json", "docs/*.json", "docs", "docs/", "/docs/", "a/**", "a/**/"],
    *["a/**/7", "a/*", "*", "**", "*/", "**/", "/*", "[^a]", "[!a]", "[0-9]", "[[:digit:]]", "?", r"\#x", r"\!y"],
    *[r"\*", "a/*/7", "**/a/7", "a**n", "*/7", "7/", "line*", "**/docs/**", "a/a", "z\\ ", ".env  ", "# comment", ""],
    *["[[:punct:]]*", "[[:graph:]]", "z[[:print:]]", "*[[:cntrl:]]*"],
    *["[]]", "[!]]", "[7-]", "a[!x]7", "a[/]7", "[[:a]"],
]
READ_DIFFERENTLY = [r"[\]]", r"[a\-c]", "***/7", "a/***", "[7-0]", "[^/]", r"a\/7"]
"""Patterns that pathspec reads differently from Git."""


def ignored_by_git(root: Path, paths: list[str]) -> set[str]:
    """Return the paths that `git check-ignore` selects in the repository that contains `root`."""
    return {*git(root, "check-ignore", "-z", "--stdin", text="\0".join(paths)).split("\0")} - {""}


def git(root: Path, *words: str, text: str = "") -> str:
    """Run Git without the user's settings, and return its output."""
    program = shutil.which("git")
    if program is None:
        raise SkipTest("Git is not installed.")
    environment = {"HOME": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
    done = subprocess.run([program, *words], cwd=root, env=environment, input=text, capture_output=True, text=True)
    assert done.returncode in (0, 1), done.stderr
    return done.stdout


class PatternTests(SynchronousTestCase):
    """Tests for `PatternList`."""

    @posix_only("The names are illegal on Windows.")
    def test_single_patterns_and_random_lists_select_what_git_ignores(self) -> None:
        root = Path(self.mktemp()).resolve()
        write_tree(root, TREE)
        tree, rng = read_tree(root), random.Random(0)
        git(root, "init", "-q")
        mixed = [[rng.choice(["", "!"]) + each for each in rng.sample(PATTERNS, 5)] for _ in range(sized(30, 1000))]
        for lines in [*([each] for each in PATTERNS + READ_DIFFERENTLY), *mixed]:
            (root / ".gitignore").write_text("\n".join(lines), encoding="utf-8")
            patterns = PatternList(parse_patterns((root / ".gitignore").read_bytes()), is_lenient=True)
            selected = {path for path in tree if any(patterns.decide(at, tree[at] is None) for at in ancestry(path))}
            ignored = ignored_by_git(root, [*tree])
            self.assertEqual(selected & ignored if lines[0] in READ_DIFFERENTLY else selected, ignored, lines)

    def test_double_star_after_plain_text_crosses_directories_as_in_git_2_39(self) -> None:
        self.assertTrue(PatternList(["a**/c"]).decide("a/b/c", False))

    def test_wildcard_excludes_a_character_or_a_byte_but_a_negation_needs_both(self) -> None:
        for lines in (["caf?"], ["caf??"], ["caf[\xe9]"], ["*", "!caf?"], ["*", "!caf??"]):
            self.assertTrue(PatternList(lines).decide("caf\xe9", False), lines)
        self.assertFalse(PatternList(["*", "!caf\xe9"]).decide("caf\xe9", False))

    def test_pattern_that_git_reads_differently_still_excludes_what_release_1_3_did(self) -> None:
        for lines, path in (
            (["[[:digit:]"], "["),
            (["/key[!.]*"], "key/private"),
            ([r"[a\-c]"], "b"),
            ([r"[\]"], "\\"),
            (["*", "!a**/c"], "a/b/c"),
            (["*", "!***/c"], "a/b/c"),
            (["*", "![z-a]"], "z"),
            (["*", "![a/]"], "a"),
        ):
            self.assertTrue(PatternList(lines, is_lenient=True).decide(path, False), lines)

    def test_deepest_matching_level_decides_what_is_covered(self) -> None:
        paths = ["1.iso", "images/2.iso", "images/list", "images/old/list"]
        for lines, covered in ((["*", "!*.iso"], paths[2:]), (["images/", "!old/"], paths[1:3])):
            self.assertEqual([path for path in paths if PatternList(lines).covers(path, False)], covered)

    def test_invalid_pattern_is_named_in_the_error(self) -> None:
        for pattern in ("!", "/", "[z-a]", "[[:unknown:]]", "a\\"):
            error = self.assertRaises(ValueError, PatternList, ["*.tmp", pattern])
            self.assertIn(repr(pattern), str(error))

    def test_file_from_a_windows_editor_is_parsed(self) -> None:
        self.assertEqual(parse_patterns(b"\xef\xbb\xbf.env\r\n# comment\r\n\r\n*.key\r"), [".env", "*.key"])


class ManyAsteriskTests(SynchronousTestCase):
    def test_patterns_that_would_backtrack_for_years_are_decided(self):
        for pattern, path in ("*" * 40, "a" * 200), ("*a" * 40, "a" * 200), ("**/a/" * 30, "a/" * 100):
            rules = PatternList([pattern + "b"])
            self.assertEqual([rules.decide(path + last, False) for last in "bc"], [True, None])

    def test_patterns_match_as_they_do_with_backtracking(self):
        rng, tokens = random.Random(0), ["*", "*", "*", "a", "b", "/", "/**/", "?", "[ab]", "]"]
        globs = ["".join(rng.choices(tokens, k=rng.randint(3, 9))) for _ in range(sized(100, 5_000))]
        rules = PatternList(globs, is_lenient=True)
        self.patch(pattern_module, "_without_backtracking", str)
        plain = PatternList(globs, is_lenient=True)
        for _ in range(200):
            path = "/".join("".join(rng.choices("aab]", k=rng.randint(1, 4))) for _ in range(rng.randint(1, 5)))
            self.assertEqual(rules.matching(path, True), plain.matching(path, True))
