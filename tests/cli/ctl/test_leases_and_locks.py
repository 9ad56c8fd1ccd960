"""The ``lease``, ``lock`` and ``elect`` commands."""

import json
import signal
from unittest import mock

from twisted.internet.defer import Deferred, succeed

from tests.cli.ctl import STILL_RUNNING, CtlCase, FakeJob
from tests.tiers import extended
from twistedetcd.cli.ctl import locks
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest


class LeaseTests(CtlCase):
    """Lease IDs are hexadecimal."""

    def grant(self, seconds: int) -> str:
        """Grant a lease and return its ID."""
        return self.run_ok(f"lease grant {seconds}").split()[1]

    def test_lease_commands_print_the_same_text_as_etcdctl(self) -> None:
        lease = self.grant(100)
        self.assertEqual(16, len(lease))
        self.run_ok(f"put a 1 --lease={lease}")
        output = f"lease {lease} granted with TTL(100s), remaining(99s), attached keys([a])\n"
        self.running.pump(0.5)
        self.assertEqual(output, self.run_ok(f"lease timetolive {lease} --keys"))
        self.assertEqual(f"found 1 leases\n{lease}\n", self.run_ok("lease list"))
        self.assertEqual(f"lease {lease} revoked\n", self.run_ok(f"lease revoke {lease}"))
        self.assertEqual("", self.run_ok("get a"))
        self.assertEqual(f"lease {lease} already expired\n", self.run_ok(f"lease timetolive {lease}"))

    def test_lease_json_inlines_header_fields_like_etcdctl(self) -> None:
        output = json.loads(self.run_ok("lease grant 100 -w json"))
        self.assertEqual(100, output["TTL"])
        self.assertEqual(["cluster_id", "member_id", "revision", "raft_term"], list(output)[:4])
        expired = json.loads(self.run_ok("lease timetolive 7 -w json"))
        self.assertEqual(
            {"id": 7, "ttl": -1, "granted-ttl": 0, "keys": None},
            {name: expired[name] for name in list(expired)[-4:]},
        )

    def test_keep_alive_without_response_retries_then_reports_bad_connection(self) -> None:
        opened = mock.Mock(side_effect=lambda *_: mock.Mock(ended=succeed(None)))
        self.patch(self.process.channel, "open", opened)
        self.assertIn("ended without a response", self.run_failing("lease keep-alive 7", 2))
        self.assertGreater(opened.call_count, 1)

    def test_keep_alive_renews_three_times_per_ttl_until_revoked(self) -> None:
        lease = self.grant(3)
        self.assertEqual(
            f"lease {lease} keepalived with TTL(3)\n", self.run_ok(f"lease keep-alive --once {lease}")
        )
        self.process.seconds_max = 6.5
        result = self.run_line(f"lease keep-alive {lease}")
        self.assertEqual((STILL_RUNNING, 7), (result.status, result.output.count("keepalived")))
        self.run_ok(f"lease revoke {lease}")
        self.assertEqual(f"lease {lease} expired or revoked.\n", self.run_ok(f"lease keep-alive {lease}"))
        self.assertEqual(
            "etcdserver: requested lease not found", self.run_failing(f"lease keep-alive --once {lease}", 2)
        )

    def test_keep_alive_repeats_a_renewal_that_gets_no_response(self) -> None:
        lease, open_call, calls = self.grant(3), self.process.channel.open, []

        def open_second_call_to_silent_member(*arguments):
            calls.append(mock.Mock(ended=Deferred()) if len(calls) == 1 else open_call(*arguments))
            return calls[-1]

        self.patch(self.process.channel, "open", open_second_call_to_silent_member)
        self.process.seconds_max = 6.5
        result = self.run_line(f"lease keep-alive {lease}")
        self.assertEqual((STILL_RUNNING, 6), (result.status, result.output.count("keepalived")))

    def test_malformed_ttl_and_malformed_or_unknown_lease_id_fail(self) -> None:
        syntax = 'strconv.ParseInt: parsing "x": invalid syntax'
        self.assertEqual(f"bad TTL ({syntax})", self.run_failing("lease grant x", 128))
        self.assertEqual(
            f"bad lease ID arg ({syntax}), expecting ID in Hex", self.run_failing("lease revoke x", 128)
        )
        self.assertEqual(
            "failed to revoke lease (etcdserver: requested lease not found)",
            self.run_failing("lease revoke 7", 1),
        )


class LockTests(CtlCase):
    """A lock is held while the program runs."""

    def test_lock_prints_its_key_and_is_released_on_interrupt(self) -> None:
        revisions: list[int] = []
        self.call_later(1.0, lambda: revisions.append(self.running.store.revision))
        self.call_later(5.0, self.process.interrupt)
        key = self.run_ok("lock m").splitlines()[0]
        self.assertRegex(key, "^m/[0-9a-f]+$")
        self.assertEqual(([2], ""), (revisions, self.run_ok("get m --prefix")))

    @extended
    def test_lock_waits_for_the_holder_without_a_timeout(self) -> None:
        self.run_ok("put m/1 ''")
        self.process.seconds_max = 100.0
        self.call_later(60.0, self.delete, b"m/1")
        self.call_later(70.0, self.process.interrupt)
        self.assertIn("m/", self.run_ok("lock m"))

    def test_interrupt_cancels_lock_wait_and_removes_the_waiter_key(self) -> None:
        self.run_ok("put m/1 ''")
        self.call_later(5.0, self.process.interrupt)
        self.assertEqual("context canceled", self.run_failing("lock m", 1))
        self.assertEqual("m/1\n\n", self.run_ok("get m --prefix --keys-only"))

    def test_lock_runs_the_command_and_propagates_its_exit_status(self) -> None:
        self.run_ok("lock m say it")
        [(command, environ)] = self.process.programs
        self.assertEqual((["say", "it"], "2"), (command, environ["ETCD_LOCK_REV"]))
        self.assertRegex(environ["ETCD_LOCK_KEY"], "^m/")
        self.assertEqual("", self.run_ok("get m --prefix"))
        self.process.status = 7
        self.assertEqual("exit status 7", self.run_failing("lock m say", 7))

    def test_command_of_a_nested_lock_gets_the_key_of_the_inner_lock(self) -> None:
        self.run_line("lock m say", environ={"ETCD_LOCK_KEY": "outer/1", "ETCD_LOCK_REV": "99"})
        [(_, environ)] = self.process.programs
        self.assertRegex(environ["ETCD_LOCK_KEY"], "^m/")
        self.assertEqual("2", environ["ETCD_LOCK_REV"])

    def test_command_does_not_start_with_a_revision_at_which_its_lock_was_gone(self) -> None:
        acquire = locks.enqueue_and_wait_until_first

        async def acquire_and_lose(client, *arguments):
            ownership = await acquire(client, *arguments)
            await client.delete(ownership.key)
            return ownership

        self.patch(locks, "enqueue_and_wait_until_first", acquire_and_lose)
        self.assertEqual("session expired", self.run_failing("lock m say", 1))
        self.assertEqual([], self.process.programs)


class LostLockTests(CtlCase):
    """The lock's lease is revoked while its program runs."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(locks, "KILL_DELAY_SECONDS", 2)
        self.job = FakeJob(Deferred())
        self.patch(self.process, "start_job", self.start_job)

    def start_job(self, command: object, environ: dict[str, str]) -> FakeJob:
        revocation = LeaseRevokeRequest(ID=int(environ["ETCD_LOCK_KEY"].removeprefix("m/"), 16))
        self.call_later(0.1, self.process.channel.call, "/etcdserverpb.Lease/LeaseRevoke", revocation)
        return self.job

    def assert_fails_after(self, *signals: int) -> None:
        message = self.run_failing("lock --ttl=2 m work", 1)
        self.assertEqual("session expired: the lock was lost while the program ran", message)
        self.assertEqual(list(signals), self.job.signals)

    def test_program_is_terminated_and_lock_fails_although_the_program_exits_with_0(self) -> None:
        self.assert_fails_after(signal.SIGTERM)

    def test_lock_fails_if_the_program_succeeds_before_a_renewal_reveals_the_loss(self) -> None:
        self.call_later(0.4, self.job.exited.callback, 0)
        self.assert_fails_after()

    def test_children_that_outlive_the_program_have_time_to_clean_up(self) -> None:
        self.job.has_children = True
        self.call_later(2.0, setattr, self.job, "has_children", False)
        self.assert_fails_after(signal.SIGTERM)

    def test_children_that_do_not_end_are_killed(self) -> None:
        self.job.has_children = True
        self.assert_fails_after(signal.SIGTERM, signal.SIGKILL)

    def test_loss_ends_the_wait_for_the_children_of_an_interrupted_program(self) -> None:
        self.job.has_children = True
        self.job.was_interrupted = True
        self.job.exited.callback(255)
        status, _, errors = self.run_line("lock --ttl=2 m work")
        self.assertEqual((1, [signal.SIGTERM, signal.SIGKILL]), (status, self.job.signals))
        self.assertRegex(errors, "^holding the lock until .*: kill 11 12\n.*the lock was lost")


class ElectionTests(CtlCase):
    """Leadership is held while the program runs."""

    def test_elect_prints_key_and_proposal_and_resigns_on_interrupt(self) -> None:
        self.call_later(5.0, self.process.interrupt)
        self.assertRegex(self.run_ok("elect e me"), "^e/[0-9a-f]+\nme\n$")
        self.assertEqual("", self.run_ok("get e --prefix"))

    def test_elect_listen_prints_each_leader_and_proposal_once(self) -> None:
        self.run_ok("put e/1 one")
        self.call_later(1.0, self.running.put, b"e/2", b"two")
        self.call_later(2.0, self.running.put, b"e/1", b"more")
        self.call_later(3.0, self.delete, b"e/1")
        result = self.run_line("elect -l e")
        self.assertEqual((STILL_RUNNING, "e/1\none\ne/1\nmore\ne/2\ntwo\n"), result[:2])

    def test_elect_needs_exactly_one_of_proposal_and_listen_flag(self) -> None:
        self.assertEqual("no proposal argument but -l not set", self.run_failing("elect e", 128))
        self.assertEqual("proposal given but -l is set", self.run_failing("elect e me -l", 128))
