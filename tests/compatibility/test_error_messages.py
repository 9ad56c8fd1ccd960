"""Error messages that released members send still select their exception class."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import BadAnswerError, Code, EtcdError


class ReleasedMessageTests(SynchronousTestCase):
    def test_old_and_new_wording_of_the_bad_peer_response_error_map_to_one_exception(self):
        released = "twistedetcd: a member of this cluster speaks in a way that another does not understand"
        for message in (released, BadAnswerError.message):
            self.assertIsInstance(EtcdError.told(Code.INTERNAL, message), BadAnswerError)
