"""An abbreviated option that a release accepted keeps its meaning when options are added."""

from twisted.trial.unittest import SynchronousTestCase

from twisted_p2p.cli.entrypoint import make_parser

COMMON = "data-dir help json port"
RELEASED = {
    "status": "",
    "peers": "",
    "send": "lines timeout to topic value wait-all",
    "ask": "timeout to topic value",
    "follow": "after history own to topic",
    "share": "exclude name to topic wait-all watch",
    "unshare": "",
    "fetch": "delete dry-run follow overwrite timeout to topic",
    "get": "partial",
    "set": "value",
    "unset": "",
    "watch": "",
    "forget": "",
    "id": "create",
    "bans": "lift",
    "reload": "",
    "invite": "days multi-use yes",
    "members": "",
    "expel": "",
    "leave": "",
    "doctor": "join network network-key-file plaintext",
}
"""The further options of each subcommand in release 1.2.0."""


class AbbreviationTests(SynchronousTestCase):
    def test_every_released_abbreviation_selects_the_same_option(self):
        parser = make_parser()
        for command, further in RELEASED.items():
            names = f"{COMMON} {further}".split()
            for name in names:
                for prefix in (name[:end] for end in range(1, len(name))):
                    if sum(other.startswith(prefix) for other in names) == 1:
                        found = parser._parser_of(command)._get_option_tuples(f"--{prefix}")
                        self.assertEqual(
                            (command, prefix, [each[1] for each in found]), (command, prefix, [f"--{name}"])
                        )

    def test_newer_option_needs_a_longer_abbreviation(self):
        options = make_parser().parse_args(["id", "--c", "--co", "peer.toml"])
        self.assertEqual((options.create, options.config), (True, "peer.toml"))
