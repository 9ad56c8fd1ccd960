"""Leases, locks and elections: what lasts as long as the program."""

from __future__ import annotations

import json
from unittest import mock

from twisted.internet.defer import succeed

from tests.cli.ctl import RUNS_ON, CtlCase


class LeaseTests(CtlCase):
    """Leases are named in hexadecimal."""

    def grant(self, seconds: int) -> str:
        """The id of a new one."""
        return self.done(f"lease grant {seconds}").split()[1]

    def test_shown(self) -> None:
        """Each command says what etcdctl says."""
        lease = self.grant(100)
        self.assertEqual(16, len(lease))
        self.done(f"put a 1 --lease={lease}")
        shown = f"lease {lease} granted with TTL(100s), remaining(99s), attached keys([a])\n"
        self.running.pump(0.5)
        self.assertEqual(shown, self.done(f"lease timetolive {lease} --keys"))
        self.assertEqual(f"found 1 leases\n{lease}\n", self.done("lease list"))
        self.assertEqual(f"lease {lease} revoked\n", self.done(f"lease revoke {lease}"))
        self.assertEqual("", self.done("get a"))
        self.assertEqual(f"lease {lease} already expired\n", self.done(f"lease timetolive {lease}"))

    def test_json(self) -> None:
        """The header's fields are among the others, as in the structures of etcd's client."""
        shown = json.loads(self.done("lease grant 100 -w json"))
        self.assertEqual(100, shown["TTL"])
        self.assertEqual(["cluster_id", "member_id", "revision", "raft_term"], list(shown)[:4])
        expired = json.loads(self.done("lease timetolive 7 -w json"))
        self.assertEqual(
            {"id": 7, "ttl": -1, "granted-ttl": 0, "keys": None},
            {name: expired[name] for name in list(expired)[-4:]},
        )

    def test_keep_alive_without_response(self) -> None:
        """A stream that ends without a response is retried, then reported as a connection failure."""
        opened = mock.Mock(side_effect=lambda *_: mock.Mock(ended=succeed(None)))
        self.patch(self.inside.channel, "open", opened)
        self.assertIn("ended without a response", self.refused("lease keep-alive 7", 2))
        self.assertGreater(opened.call_count, 1)

    def test_keep_alive(self) -> None:
        """A lease is renewed three times in its TTL, until somebody revokes it."""
        lease = self.grant(3)
        self.assertEqual(
            f"lease {lease} keepalived with TTL(3)\n", self.done(f"lease keep-alive --once {lease}")
        )
        self.inside.seconds_max = 6.5
        told = self.run_line(f"lease keep-alive {lease}")
        self.assertEqual((RUNS_ON, 7), (told.status, told.output.count("keepalived")))
        self.done(f"lease revoke {lease}")
        self.assertEqual(f"lease {lease} expired or revoked.\n", self.done(f"lease keep-alive {lease}"))
        self.assertEqual(
            "etcdserver: requested lease not found", self.refused(f"lease keep-alive --once {lease}", 2)
        )

    def test_refused(self) -> None:
        """Numbers that are none."""
        syntax = 'strconv.ParseInt: parsing "x": invalid syntax'
        self.assertEqual(f"bad TTL ({syntax})", self.refused("lease grant x", 128))
        self.assertEqual(
            f"bad lease ID arg ({syntax}), expecting ID in Hex", self.refused("lease revoke x", 128)
        )
        self.assertEqual(
            "failed to revoke lease (etcdserver: requested lease not found)",
            self.refused("lease revoke 7", 1),
        )


class LockTests(CtlCase):
    """A lock is held while the program runs."""

    def test_held(self) -> None:
        """Its key is shown; a signal lets go of it, and the key is gone."""
        revisions: list[int] = []
        self.later(1.0, lambda: revisions.append(self.running.store.revision))
        self.later(5.0, self.inside.interrupt)
        key = self.done("lock m").splitlines()[0]
        self.assertRegex(key, "^m/[0-9a-f]+$")
        self.assertEqual(([2], ""), (revisions, self.done("get m --prefix")))

    def test_waits(self) -> None:
        """Who comes later waits however long it takes, and gives up at a signal."""
        self.done("put m/1 ''")
        self.inside.seconds_max = 100.0
        self.later(60.0, self.delete, b"m/1")
        self.later(70.0, self.inside.interrupt)
        self.assertIn("m/", self.done("lock m"))

    def test_gives_up(self) -> None:
        """A signal ends the wait, and leaves nothing in the queue."""
        self.done("put m/1 ''")
        self.later(5.0, self.inside.interrupt)
        self.assertEqual("context canceled", self.refused("lock m", 1))
        self.assertEqual("m/1\n\n", self.done("get m --prefix --keys-only"))

    def test_program(self) -> None:
        """A program runs while it is held, and its exit status is passed on."""
        self.done("lock m say it")
        [(command, environ)] = self.inside.programs
        self.assertEqual((["say", "it"], "2"), (command, environ["ETCD_LOCK_REV"]))
        self.assertRegex(environ["ETCD_LOCK_KEY"], "^m/")
        self.assertEqual("", self.done("get m --prefix"))
        self.inside.status = 7
        self.assertEqual("exit status 7", self.refused("lock m say", 7))


class ElectionTests(CtlCase):
    """A leader leads while the program runs."""

    def test_leads(self) -> None:
        """It shows its key and its proposal, and resigns at a signal."""
        self.later(5.0, self.inside.interrupt)
        self.assertRegex(self.done("elect e me"), "^e/[0-9a-f]+\nme\n$")
        self.assertEqual("", self.done("get e --prefix"))

    def test_observed(self) -> None:
        """Each leader, and each new proposal of one, is shown once."""
        self.done("put e/1 one")
        self.later(1.0, self.running.put, b"e/2", b"two")
        self.later(2.0, self.running.put, b"e/1", b"more")
        self.later(3.0, self.delete, b"e/1")
        told = self.run_line("elect -l e")
        self.assertEqual((RUNS_ON, "e/1\none\ne/1\nmore\ne/2\ntwo\n"), told[:2])

    def test_refused(self) -> None:
        """A proposal and listening exclude each other."""
        self.assertEqual("no proposal argument but -l not set", self.refused("elect e", 128))
        self.assertEqual("proposal given but -l is set", self.refused("elect e me -l", 128))
