"""Both peer protocols refuse a member with another data directory than before, or with another history."""

from twisted.internet.defer import fail, succeed
from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.peers.rafthttp_support import make_transport
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster
from twistedetcd.conventions.history import History
from twistedetcd.interfaces import DirectoryIdentities, IDirectoryChecker, IOriginChecker
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.server.identity.directories import UNLISTED_PEERS_MAX, PeerDirectories
from twistedetcd.server.identity.origins import PeerOrigins
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.receiver import RecordingReceiver

A, B, NEW = "a" * 32, "b" * 32, "c" * 32
ORIGIN, OTHER_ORIGIN = "restored-" + "1" * 16, "restored-" + "2" * 16


@implementer(IDirectoryChecker)
class CheckingReceiver(RecordingReceiver):
    def __init__(self, member, identity, known=None):
        super().__init__(member)
        self.saved, self.save_error = [], None
        cluster = Cluster(WriteBuffer(MemoryBackend()))
        directories = PeerDirectories(member, identity, known or {}, cluster, self.save)
        self.directory_identities, self.check_directories = directories.identities_for, directories.check

    def save(self, known):
        if self.save_error:
            return fail(self.save_error)
        self.saved.append(known)
        return succeed(None)


@implementer(IOriginChecker)
class RestoredReceiver(CheckingReceiver):
    def __init__(self, member, origin):
        super().__init__(member, (A, B)[member - 1])
        self.origins = PeerOrigins(History(self.cluster_id, origin), lambda history: succeed(None))
        self.check_origin = self.origins.check

    def get_origin(self):
        return self.origins.history.origin


class NativeHandshakeTests(SynchronousTestCase):
    protocol = "tcp"

    def setUp(self):
        self.network, self.log = MemoryNetwork(SimulatedClock()), []
        globalLogPublisher.addObserver(self.log.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.log.append)

    def start(self, receiver):
        transport = make_transport(self.protocol, self.network, receiver.member_id)
        transport.start(receiver)
        transport.add_peer(3 - receiver.member_id, [f"http://{3 - receiver.member_id}:2380"])
        return transport

    def exchange(self, one, two):
        """Send a vote in each direction."""
        self.network.clock.advance(3)
        one.send([Message(MessageType.VOTE, to=2, sender=1, term=1)])
        two.send([Message(MessageType.VOTE, to=1, sender=2, term=1)])
        self.network.clock.advance(3)

    def test_members_that_meet_remember_each_other(self):
        one, two = CheckingReceiver(1, A), CheckingReceiver(2, B)
        self.exchange(self.start(one), self.start(two))
        self.assertEqual((1, 1), (len(one.messages), len(two.messages)))
        self.assertEqual(([{2: B}], [{1: A}]), (one.saved, two.saved))

    def test_emptied_member_exchanges_nothing_and_records_nothing(self):
        one, two = CheckingReceiver(1, A), CheckingReceiver(2, B)
        first, second = self.start(one), self.start(two)
        self.network.clock.advance(3)
        second.stop()
        self.network.clock.advance(1)
        emptied = CheckingReceiver(2, NEW)
        self.exchange(first, self.start(emptied))
        self.assertEqual(([], [], [], [{2: B}]), (one.messages, emptied.messages, emptied.saved, one.saved))
        self.assertIsNone(first.active_since(2))
        refusals = [text for text in map(formatEvent, self.log) if text.startswith("refusing Raft")]
        self.assertEqual(2, len(refusals), "once on each side")
        for text in refusals:
            self.assertIn("`etcdctl member remove 2`", text)

    def test_member_of_an_earlier_release_is_accepted_and_its_identity_is_kept(self):
        one, two = CheckingReceiver(1, A, {2: B}), RecordingReceiver(2)
        self.exchange(self.start(one), self.start(two))
        self.assertEqual((1, 1), (len(one.messages), len(two.messages)))
        self.assertEqual(B, one.directory_identities(2).recipient)

    def test_emptied_member_learns_of_its_removal(self):
        one, emptied = CheckingReceiver(1, A, {2: B}), CheckingReceiver(2, NEW)
        one.removed_members.add(2)
        self.exchange(self.start(one), self.start(emptied))
        self.assertTrue(emptied.removals)

    def test_members_of_one_history_exchange_messages(self):
        one, two = RestoredReceiver(1, ORIGIN), RestoredReceiver(2, ORIGIN)
        self.exchange(self.start(one), self.start(two))
        self.assertEqual((1, 1), (len(one.messages), len(two.messages)))

    def test_members_of_different_histories_exchange_nothing_and_both_say_why(self):
        one, two = RestoredReceiver(1, ORIGIN), RestoredReceiver(2, OTHER_ORIGIN)
        first = self.start(one)
        self.exchange(first, self.start(two))
        self.assertEqual(([], [], [], []), (one.messages, two.messages, one.saved, two.saved))
        self.assertIsNone(first.active_since(2))
        refusals = [text for text in map(formatEvent, self.log) if text.startswith("refusing member")]
        self.assertEqual(2, len(refusals), "once on each side")
        for text in refusals:
            self.assertIn(f"{ORIGIN} and {OTHER_ORIGIN}", text)

    def test_member_that_knows_no_origins_is_accepted(self):
        one, two = RestoredReceiver(1, ORIGIN), RecordingReceiver(2)
        self.exchange(self.start(one), self.start(two))
        self.assertEqual((1, 1), (len(one.messages), len(two.messages)))

    def test_member_without_a_record_is_accepted_and_learns_the_origin_of_its_leader(self):
        one, two = RestoredReceiver(1, ORIGIN), RestoredReceiver(2, "")
        self.exchange(self.start(one), self.start(two))
        self.assertEqual((1, 1), (len(one.messages), len(two.messages)))
        two.origins.follow(1)
        self.assertEqual(ORIGIN, two.get_origin())

    def test_member_of_another_history_learns_of_its_removal(self):
        one, two = RestoredReceiver(1, ORIGIN), RestoredReceiver(2, OTHER_ORIGIN)
        one.removed_members.add(2)
        self.exchange(self.start(one), self.start(two))
        self.assertTrue(two.removals)


class RaftHTTPHandshakeTests(NativeHandshakeTests):
    protocol = "rafthttp"


class AutoHandshakeTests(NativeHandshakeTests):
    protocol = "auto"


class RememberingTests(SynchronousTestCase):
    def test_failed_save_is_repeated_at_the_next_handshake(self):
        receiver = CheckingReceiver(1, A)
        receiver.save_error = OSError("no space")
        self.assertEqual("", receiver.check_directories(2, DirectoryIdentities(B)))
        receiver.save_error = None
        receiver.check_directories(2, DirectoryIdentities(B))
        self.assertEqual([{2: B}], receiver.saved)

    def test_senders_outside_the_member_list_use_bounded_space(self):
        receiver = CheckingReceiver(1, A)
        for sender in range(2, 1000):
            receiver.check_directories(sender, DirectoryIdentities(B))
        self.assertEqual(UNLISTED_PEERS_MAX, len(receiver.saved[-1]))

    def test_malformed_identity_is_refused(self):
        receiver = CheckingReceiver(1, A)
        self.assertIn("malformed", receiver.check_directories(2, DirectoryIdentities("\r\n")))
        self.assertEqual([], receiver.saved)
