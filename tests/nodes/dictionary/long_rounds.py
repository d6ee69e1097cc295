"""Runs the table of misbehaving peers against a dictionary's rounds."""

from tests.nodes.dictionary.test_mergerounds import KEYS, MisbehaviourCase, dictionary_dialect
from tests.nodes.pull.misbehaviours import CASES


class MisbehaviourTests(MisbehaviourCase):
    """The table of misbehaving peers, beside one healthy holder."""

    def test_dictionary_arrives_at_once_and_the_call_returns(self):
        """The keys never wait for the faulty member, and a healthy member is never skipped."""
        for behaviour, is_first in CASES:
            with self.subTest(behaviour=behaviour.name, is_first=is_first):
                network, faulty, holder = self.begin(is_first)
                holder.dictionary("d").update(KEYS)
                network.advance(1)
                newcomer = network.node()
                network.settle()
                behaviour.install(network, faulty, dictionary_dialect(holder))
                # The members are asked in the order of their penalties.
                newcomer.puller.sources.penalise("dictionary", (holder if is_first else faulty).peer)
                copy = newcomer.dictionary("d")
                done = copy.when_complete()
                network.advance(4)
                self.assertEqual(dict(copy), KEYS)
                network.result(done, 20)
                self.assertLessEqual({*copy.skipped}, {faulty.peer})
