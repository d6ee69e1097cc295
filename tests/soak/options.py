"""The plan of a soak test: the roles of its hosts, the faults that may overlap, and the command line."""

import argparse
import random
import string
from collections.abc import Collection, Sequence
from pathlib import Path

PASSED, VIOLATED, BROKEN, SKIPPED = 0, 1, 2, 77
"""The exit codes. BROKEN means that the test itself has failed. 77 is the code for a skipped test in Automake."""

FOUNDER, PUBLISHER, ARCHIVE, NEWCOMER = "ann", "bob", "arc", "new"
"""The hosts with a role. The peer on NEWCOMER is the one that is expelled and replaced."""
PUBLIC_HOSTS = (FOUNDER, PUBLISHER, ARCHIVE, NEWCOMER)
NAT_HOSTS = ("cat", "dan")
HOSTS = (*PUBLIC_HOSTS, *NAT_HOSTS)
PLANTED_HOST = "cat"

PRIVATE_GROUP = "staff"
GROUPS = {"feed": (PUBLISHER, NEWCOMER, *NAT_HOSTS), PRIVATE_GROUP: (FOUNDER, NEWCOMER, "cat")}
"""The hosts in each group. FOUNDER also founds the private one."""
NAMESAKE, NAMESAKE_HOST = "namesake", "dan"
"""The label of a public group that has the name of the private one, and the host that creates it."""
SECRET = f"soak-in-{PRIVATE_GROUP}"
"""The marker that every value of the private group contains."""
SECRET_FILE = f"a file of {SECRET}".encode()
"""The content that the members share in the private group. An outsider knows its id, and keeps asking for it."""

RETENTION = 900.0
"""Seconds for which logs retain messages. It is short, so that a long run reaches a steady state."""

NEED_HEALTHY_NETWORK = ("restore", "expel", "join", "namesake", "absence", "lose", "move")
AFTER_BURST = ("abort", "terminate")
"""The faults in which a sender ends right after a burst of broadcasts."""
FAULTS = (
    *(*NEED_HEALTHY_NETWORK, "restart", "address", *AFTER_BURST),
    *("kill", "pause", "partition", "oneway", "full", "power"),
)
"""The order in which overlapping faults start. For example, a partition must know the addresses that it separates."""
MEMBERSHIP_FAULTS = ("expel", "join", "lose")
ONLY_HOSTS = {
    **dict.fromkeys(MEMBERSHIP_FAULTS, NEWCOMER),
    **dict.fromkeys(("namesake", "absence"), NAMESAKE_HOST),
    "move": ARCHIVE,
}
STOPPING_FAULTS = ("restore", "move", "restart", "kill", "power", *AFTER_BURST, *MEMBERSHIP_FAULTS)

Round = list[tuple[str, str]]
"""Overlapping faults, each as its kind and its host."""


def groups_of(name: str) -> list[str]:
    """Return the groups of a peer. The name of a replacement is that of its host, followed by a number."""
    return [group for group, hosts in GROUPS.items() if name.rstrip(string.digits) in hosts]


def group_topic(group: str) -> str:
    """Return the topic of a group's messages, by which they can also be found on a disk."""
    return f"soak-in-{group}"


def can_add(faults: Round, kind: str, host: str) -> bool:
    """Return whether a fault can start while those of a round are active."""
    if (kind in NEED_HEALTHY_NETWORK and faults) or (kind in AFTER_BURST and host == ARCHIVE):
        return False
    if kind in ONLY_HOSTS:
        return host == ONLY_HOSTS[kind]
    is_founder_needed = any(other in MEMBERSHIP_FAULTS for other, _ in faults)
    return all(host != other for _, other in faults) and not (host == FOUNDER and is_founder_needed)


def choose_round(rng: random.Random, kinds: Sequence[str], steady: Sequence[str]) -> Round:
    """Choose up to three faults that can overlap."""
    faults: Round = []
    for kind in sorted(rng.choices(kinds, k=rng.choice([1, 1, 2, 3])), key=FAULTS.index):
        spared = steady if kind in STOPPING_FAULTS else ()
        if hosts := [host for host in HOSTS if host not in spared and can_add(faults, kind, host)]:
            faults.append((kind, rng.choice(hosts)))
    return faults


def parse_script(text: str) -> list[Round]:
    """Parse rounds such as "restore:cat,kill:dan+power:ann"."""
    rounds: list[Round] = []
    for part in text.split(","):
        rounds.append([])
        for fault in part.split("+"):
            kind, _, host = fault.partition(":")
            _require(kind, FAULTS)
            _require(host, HOSTS)
            if not can_add(rounds[-1], kind, host):
                raise argparse.ArgumentTypeError(
                    f"{fault} is not possible in {part}: a host has one fault at a time, "
                    f"{', '.join(NEED_HEALTHY_NETWORK)} must come first, "
                    f"{', '.join(MEMBERSHIP_FAULTS)} apply to {NEWCOMER} and need {FOUNDER}, "
                    f"{' and '.join(AFTER_BURST)} do not apply to {ARCHIVE}, "
                    f"namesake and absence apply to {NAMESAKE_HOST}, and move to {ARCHIVE}"
                )
            rounds[-1].append((kind, host))
    return rounds


def _require(name: str, choices: Collection[str]) -> str:
    if name not in choices:
        raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(choices)}")
    return name


def _parse_names(text: str, choices: Collection[str]) -> list[str]:
    return [_require(name, choices) for name in text.split(",") if name]


def parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.soak",
        description="Inject faults into a network of real peers, and check what they deliver. Needs Linux and root.",
        epilog=f"Exit codes: {PASSED} passed, {VIOLATED} violations, {BROKEN} the test itself failed, "
        f"{SKIPPED} skipped.",
    )
    add = parser.add_argument
    add("--minutes", type=float, default=2.0, help="start new faults for this long [default: 2]")
    add("--seed", type=int, default=1, help="random seed for the faults; timing still varies [default: 1]")
    add(
        "--faults",
        type=lambda text: _parse_names(text, FAULTS),
        default=FAULTS,
        metavar="KIND,...",
        help=f"choose from these faults; repeat one to make it more likely [default: {', '.join(FAULTS)}]",
    )
    add(
        "--steady",
        type=lambda text: _parse_names(text, HOSTS),
        default=(),
        metavar="HOST,...",
        help=f"never stop the peers on these hosts, so that leaks show; the hosts are {', '.join(HOSTS)}",
    )
    add(
        "--script",
        type=parse_script,
        metavar="ROUND,...",
        help="inject these faults briefly instead of random ones, as in restore:cat,kill:dan+power:ann",
    )
    add("--grace", type=float, default=10.0, help="seconds by which a call may exceed its timeout [default: 10]")

    add("--plant", action="store_true", help="plant violations, to show that the checker can fail")
    add("--keep", type=Path, metavar="DIR", help="keep the histories, logs and data in this new directory")
    add("--check", type=Path, metavar="DIR", help="only check the histories of an earlier run")
    return parser.parse_args(arguments)
