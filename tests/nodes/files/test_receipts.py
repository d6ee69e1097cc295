"""Who shares a file sees who has all of it: `who_has` of a file."""

from __future__ import annotations

from typing import Any

import msgspec
from twisted.internet.defer import CancelledError

from tests.nodes.files.test_files import Case
from twisted_p2p import NotRunning, Receipt, UnknownMessage
from twisted_p2p.nodes.direct import Direct
from twisted_p2p.nodes.files import receipts
from twisted_p2p.nodes.files.serving import FILE, WHOLE


class WhoHasTests(Case):
    """Four nodes; the first shares a film."""

    def test_fetched(self) -> None:
        """Each friend is told of as soon as it has the whole film, and the call returns when all have it."""
        said = self.share()
        seen: list[Receipt] = []
        asked = self.alice.who_has(said, timeout=None, progress=seen.append)
        for number, other in enumerate(self.others):
            self.network.advance(40)
            self.assertNoResult(asked)
            self.assertEqual(
                str(seen[-1]), f"{number} of 3 {'has' if number == 1 else 'have'} it, {3 - number} waiting"
            )
            began = self.network.world.now
            self.network.result(other.fetch(said, self.folder / str(number)))
            self.assertLess(self.network.world.now - began, 5)
            self.network.advance(0.1)
        receipt = self.successResultOf(asked)
        self.assertEqual((str(receipt), receipt), ("3 of 3 have it", seen[-1]))
        self.assertEqual(receipt.has, tuple(other.peer for other in self.others))

    def test_by_id(self) -> None:
        """The id of a shared file will do, too, and an answer comes at once if all have it."""
        said = self.share()
        for number, other in enumerate(self.others):
            self.network.result(other.fetch(said, self.folder / str(number)))
        self.assertEqual(str(self.network.result(self.alice.who_has(said["file"]), limit=1)), "3 of 3 have it")
        self.assertEqual(str(self.network.result(self.others[0].who_has(said), limit=1)), "3 of 3 have it")

    def test_many(self) -> None:
        """Of a hundred files that all have fetched, one learns at once that they have."""
        for number in range(100):
            said = self.network.result(self.alice.share(b"%d" % number))
            for fetching in [other.fetch(said) for other in self.others]:
                self.network.result(fetching)
            self.network.advance(0.1)
            self.assertEqual(str(self.successResultOf(self.alice.who_has(said))), "3 of 3 have it")

    def test_left_at_once(self) -> None:
        """A friend whose program ends as soon as it has the film is counted, also if one asks only after that."""
        said = self.share()
        asked = self.alice.who_has(said, timeout=None)
        friend = self.others[0]
        friend.fetch(said).addCallback(lambda _: friend.stopService())
        self.network.advance(5)
        receipt = self.network.result(self.alice.who_has(said, timeout=2))
        self.assertEqual(receipt.has, (friend.peer,))
        self.assertEqual(len(receipt.waiting), 2)
        asked.cancel()
        self.failureResultOf(asked, CancelledError)

    def test_part(self) -> None:
        """Who has only a part of it does not have it; after the time-out that is said."""
        said = self.share()
        self.network.result(self.others[0].fetch(said))
        self.others[1].serving.offers[said["file"]] = part = self.coming(said)
        self.assertLess(part.held, part.manifest.all)
        receipt = self.network.result(self.alice.who_has(said, timeout=3))
        self.assertEqual((receipt.has, len(receipt.waiting)), ((self.others[0].peer,), 2))

    def test_reply_with_wrong_size_is_no_receipt(self) -> None:
        """A peer that reports all pieces of a file with another size does not have this file."""
        said = self.share()
        for size, held in ((0, 0), (1, 1), (True, True)):
            self.others[0].directs.answer_own(FILE, lambda _, reply={"size": size, "held": held}: reply)
            for node, file in ((self.alice, said), (self.alice, said["file"]), (self.others[1], said)):
                receipt = self.network.result(node.who_has(file, timeout=2))
                self.assertIn(self.others[0].peer, receipt.waiting)

    def test_empty_claim_is_no_receipt_when_size_is_unknown(self) -> None:
        """A caller that knows only the id can still tell that the file is not the empty one."""
        self.others[0].directs.answer_own(FILE, lambda _: {"size": 0, "held": 0})
        receipt = self.network.result(self.others[1].who_has({"file": self.share()["file"]}, timeout=2))
        self.assertEqual(receipt.has, (self.alice.peer,))

    def coming(self, said: dict[str, Any]) -> Any:
        """The film, of which a node has only one piece."""
        whole = self.alice.serving.offers[said["file"]]
        return type("Part", (), {"manifest": whole.manifest, "held": 1, "place": ""})()

    def test_gone(self) -> None:
        """Nobody waits for a friend that has gone without the film, and the receipt counts it."""
        said = self.share()
        for number, other in enumerate(self.others[1:]):
            self.network.result(other.fetch(said, self.folder / str(number)))
        asked = self.alice.who_has(said, timeout=None)
        self.network.advance(5)
        self.assertNoResult(asked)
        self.others[0].stopService()
        self.assertEqual(str(self.network.result(asked)), "2 of 3 have it, 1 gone")

    def test_older_peer(self) -> None:
        """A peer of an earlier version, which says nothing by itself, is found by questions."""
        answer = self.alice.directs._own[FILE]

        def deaf(direct: Direct) -> Any:
            return answer(msgspec.structs.replace(direct, message={**direct.message, WHOLE: None}))

        self.alice.directs._own[FILE] = deaf  # type: ignore[index]  # it is a dict
        said = self.share()
        asked = self.alice.who_has(said, timeout=None)
        self.network.advance(60)
        for number, other in enumerate(self.others):
            self.network.result(other.fetch(said, self.folder / str(number)))
        self.assertEqual(str(self.network.result(asked, limit=receipts.AGAIN_MAX + 1)), "3 of 3 have it")

    def test_liar(self) -> None:
        """What a member says of files that are not here, or again and again, takes no room."""
        said = self.share()
        self.patch(receipts, "TOLD_MAX", 2)
        liar = self.others[0]
        for file in ("0" * 64, said["file"], said["file"]):
            self.network.advance(1)
            liar.directs.ask(self.alice.peer, {"file": file, WHOLE: True}, FILE, True, 5.0).addErrback(lambda _: None)
        self.network.advance(1)
        told = self.alice._Node__parts.files._receipts._told
        self.assertEqual([*told], [(said["file"], liar.peer)])
        for other in self.others:
            self.alice._Node__parts.files._receipts.has_all(other.peer, said["file"])
        self.assertEqual([peer for _, peer in told], [other.peer for other in self.others[1:]])

    def test_refused(self) -> None:
        """An id of nothing is refused with what to do; a node that is stopped ends the call."""
        self.assertRaises(UnknownMessage, self.network.result, self.alice.who_has("0" * 64))
        self.assertRaises(ValueError, self.alice.who_has, {"file": "film.mkv"})
        self.assertRaises(TypeError, self.alice.who_has, {"size": 3})
        asked = self.alice.who_has(self.share(), timeout=None)
        self.network.advance(1)
        self.alice.stopService()
        self.failureResultOf(asked, NotRunning)
