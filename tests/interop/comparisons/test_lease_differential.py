"""Run the same lease, lock and election scripts on Go etcd and twistedetcd, and compare the responses."""

from concurrent.futures import ThreadPoolExecutor

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.lease_scripts import RULES, SCRIPTS, SLOW_SCRIPTS, Recorder, equivalent, repeated_calls
from tests.interop.servers import our_server, reference_server
from tests.tiers import LONG

SCRIPTS_MIN = 25


class LeaseDifferentialTests(SynchronousTestCase):
    def test_lease_lock_and_election_scripts_get_the_same_responses_as_from_etcd(self) -> None:
        self.assertGreaterEqual(len(SCRIPTS), SCRIPTS_MIN)
        servers = [reference_server(self.mktemp(), timing=()), our_server(self.mktemp())]
        for server in servers:
            self.addCleanup(server.clean_up)
            server.start("--unsafe-no-fsync").connect()
        used: set[str] = set()
        scripts = SCRIPTS + SLOW_SCRIPTS if LONG else SCRIPTS
        for script in (*scripts, repeated_calls):
            theirs, ours = recorders = [Recorder(server) for server in servers]
            with ThreadPoolExecutor() as threads:
                for _ in threads.map(script, recorders):
                    pass  # iterating raises the script's exception
            for their_record, our_record in zip(theirs.records, ours.records, strict=True):
                if not equivalent(their_record, our_record, used):
                    self.fail(f"{script.__name__}\netcd: {their_record}\nours: {our_record}")
            for recorder in recorders:
                recorder.clean_up()
        self.assertEqual(set(RULES) - MAY_BE_UNUSED, used - MAY_BE_UNUSED)


MAY_BE_UNUSED = {"what remains may differ by a second: the two were not asked at the same moment"}
