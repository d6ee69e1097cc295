"""The error for a failed handler refers to a peer's log, so it names that peer."""

from tests.nodes.services.test_streams import StreamCase
from twisted_p2p import AskError


class FailedHandlerTests(StreamCase):
    def assert_names_ann(self, call) -> None:
        error = self.assertRaises(AskError, self.network.result, call)
        expected = (
            f"The peer's handler failed. See that peer's log for the cause. Topic: 'jobs', peer: {self.ann.id[:8]}."
        )
        self.assertEqual((type(error), str(error)), (AskError, expected))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_request_names_the_peer(self) -> None:
        self.ann.on_direct(lambda request: 1 / 0, "jobs")
        self.assert_names_ann(self.caller.ask(self.ann.id, 1, "jobs"))
        self.assert_names_ann(self.caller.ask_any(1, "jobs"))

    def test_stream_names_the_peer_before_and_after_its_first_item(self) -> None:
        for pauses in (), (0, 1):
            self.serve(self.ann, "item", pauses, error=ZeroDivisionError())
            self.assert_names_ann(self.read(self.caller.ask_stream(self.ann.id, 1, "jobs")))
            self.assert_names_ann(self.read(self.open()))

    def test_nested_request_names_the_peer_that_has_the_traceback(self) -> None:
        self.ann.on_direct(lambda request: 1 / 0, "jobs")
        self.bob.on_direct(lambda request: self.bob.ask_any(1, "jobs"), "front")
        self.assert_names_ann(self.caller.ask_any(1, "front", retry=True))

    def test_own_text_of_a_streaming_handler_is_unchanged(self) -> None:
        self.serve(self.ann, "item", (0, 1), error=AskError("Out of tea."))
        for stream in self.caller.ask_stream(self.ann.id, 1, "jobs"), self.open():
            self.assertEqual(str(self.assertRaises(AskError, self.all_of, stream)), "Out of tea.")
