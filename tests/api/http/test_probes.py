"""What monitors and Kubernetes are told, to the byte as etcd says it."""

from __future__ import annotations

from typing import Any

from twisted.logger import capturedLogs, formatEvent

from tests.api.http.test_routes import HTTPCase, Response
from tests.api.test_metrics import samples
from twistedetcd.errors import BackendError
from twistedetcd.pb.rpc_pb2 import AlarmType
from twistedetcd.server.member import EtcdServer

READYZ = {"data_corruption", "serializable_read", "linearizable_read", "non_learner"}


class ProbeCase(HTTPCase):
    """A member whose alarms, learner and engine are as a test wants them."""

    def alarm(self, *names: str) -> None:
        """These alarms are active, and no others."""
        alarms = self.running.alarms
        for alarm in alarms.active():
            alarms.deactivate(alarm.alarm, alarm.memberID)
        for name in names:
            alarms.activate(AlarmType.Value(name), 7)

    def learner(self) -> None:
        """The member is a learner."""
        self.patch(EtcdServer, "learner", True)

    def refuse_reads(self) -> None:
        """The engine cannot be read."""
        self.running.put(b"k")
        self.running.pump(1.0)

        def refuse(*_: object) -> Any:
            raise BackendError("cannot read db.lmdb: Input/output error")

        self.patch(self.running.pending, "records", refuse)

    def lines(self, response: Response) -> set[str]:
        """The lines about checks, which may come in any order."""
        return {line for line in response.body.decode().split("\n") if line.startswith("[")}


class PassingTests(ProbeCase):
    """All is well."""

    def test_ok(self) -> None:
        """It takes one word, as plain text; so below each page for each of its checks."""
        for path in (
            "/livez",
            "/readyz",
            "/livez/serializable_read",
            *(f"/readyz/{name}" for name in READYZ),
        ):
            response = self.fetch(path)
            self.assertEqual((200, b"ok\n"), (response.status, response.body), path)
            self.assertEqual(b"text/plain; charset=utf-8", response.headers[b"Content-Type"])
            self.assertEqual(b"nosniff", response.headers[b"X-Content-Type-Options"])

    def test_verbose(self) -> None:
        """``verbose``, whatever its value, has a line for each check before that."""
        for parameter in ("verbose", "verbose=", "verbose=false", "x=1&verbose=1"):
            response = self.fetch(f"/livez?{parameter}")
            self.assertEqual(b"[+]serializable_read ok\nok\n", response.body)
            response = self.fetch(f"/readyz?{parameter}")
            self.assertEqual({f"[+]{name} ok" for name in READYZ}, self.lines(response))
            self.assertTrue(response.body.endswith(b" ok\nok\n"))
        self.assertEqual(b"ok\n", self.fetch("/livez?VERBOSE").body)
        self.assertEqual(b"[+]non_learner ok\nok\n", self.fetch("/readyz/non_learner?verbose").body)

    def test_exclude(self) -> None:
        """``exclude`` leaves a check out; each is named for itself, and there may be none left."""
        for query, left in (
            ("exclude=data_corruption&exclude=linearizable_read", {"serializable_read", "non_learner"}),
            ("exclude=", READYZ),
            ("exclude=data_corruption,linearizable_read", READYZ),
            ("&".join(f"exclude={name}" for name in READYZ), set()),
        ):
            response = self.fetch(f"/readyz?verbose&{query}")
            self.assertEqual(200, response.status)
            self.assertEqual({f"[+]{name} ok" for name in left}, self.lines(response), query)
        self.assertEqual(
            b"[+]serializable_read ok\nok\n",
            self.fetch("/livez/serializable_read?verbose&exclude=serializable_read").body,
            "a check that is asked for by its path is not left out",
        )

    def test_exclude_unknown(self) -> None:
        """A name that is no check of the page counts for nothing, and the log has it as it was written."""
        with capturedLogs() as events:
            response = self.fetch("/livez?exclude=non_learner&exclude=a%0Ab&exclude=%FF&verbose")
        self.assertEqual(b"[+]serializable_read ok\nok\n", response.body)
        [told] = [formatEvent(event) for event in events]
        self.assertEqual(
            "ignoring unknown names in ?exclude=: "
            "/livez has no such checks: ['a\\nb', 'non_learner', '\ufffd']",
            told,
        )

    def test_not_found(self) -> None:
        """There is nothing else below them."""
        for path in (
            "/livez/",
            "/readyz/",
            "/livez/nope",
            "/livez/non_learner",
            "/readyz/non_learner/",
            "/readyz/non_learner/x",
            "/health/serializable_read",
            "/LIVEZ",
        ):
            self.assertEqual((404, b"404 page not found\n"), self.fetch(path)[::2], path)

    def test_methods(self) -> None:
        """Only GET is allowed, and OPTIONS for browsers."""
        for path in ("/livez", "/readyz", "/readyz/non_learner"):
            for method in ("POST", "PUT", "DELETE"):
                response = self.fetch(path, method)
                self.assertEqual((405, b"Method Not Allowed\n"), (response.status, response.body))
                self.assertEqual(b"GET", response.headers[b"Allow"])
            self.assertEqual((405, b""), self.fetch(path, "HEAD")[::2])
            self.assertEqual((200, b""), self.fetch(path, "OPTIONS")[::2])

    def test_one_turn(self) -> None:
        """Checks wait for nothing but the turn's read; what needs no read does not wait."""
        self.assertEqual(b"", self.send("/readyz").value())
        self.assertIn(b"ok\n", self.send("/livez").value())
        self.assertIn(b"ok\n", self.send("/readyz?exclude=linearizable_read").value())


class FailingTests(ProbeCase):
    """Something is not well."""

    def assert_failed(self, path: str, *failed: str) -> None:
        """503, and all lines, whether they were asked for or not."""
        response = self.fetch(path)
        self.assertEqual(503, response.status, response.body)
        self.assertEqual(set(failed), {line for line in self.lines(response) if not line.endswith(" ok")})
        self.assertTrue(response.body.endswith(b"\n\n"))
        self.assertNotIn(b"\nok\n", response.body)
        self.assertEqual(b"text/plain; charset=utf-8", response.headers[b"Content-Type"])
        self.assertEqual(b"nosniff", response.headers[b"X-Content-Type-Options"])

    def test_corrupt(self) -> None:
        """A member whose data differs from the others' is alive, but not ready; one without space is."""
        self.alarm("NOSPACE")
        self.assertEqual(200, self.fetch("/readyz").status)
        self.alarm("NOSPACE", "CORRUPT")
        for path in ("/readyz", "/readyz?verbose", "/readyz/data_corruption"):
            self.assert_failed(path, "[-]data_corruption failed: alarm activated: CORRUPT")
        self.assertEqual(200, self.fetch("/readyz?exclude=data_corruption").status)
        self.assertEqual(200, self.fetch("/livez").status)

    def test_learner(self) -> None:
        """Clients are not sent to a learner."""
        self.learner()
        self.assert_failed("/readyz", "[-]non_learner failed: not supported for learner")
        self.assertEqual(200, self.fetch("/health").status)
        self.assertEqual(200, self.fetch("/livez").status)

    def test_no_answer(self) -> None:
        """A linearizable read that does not come back fails after the request timeout; the member lives."""
        self.patch(self.running.node.raft, "read_now", lambda: None)
        self.patch(self.running.node.reads, "_ask", lambda context: None)
        waiting = self.send("/readyz")
        self.running.pump(6.9)
        self.assertEqual(b"", waiting.value())
        self.assertEqual(200, self.fetch("/livez").status)
        self.running.pump(0.3)
        self.assertIn(b"[-]linearizable_read failed: etcdserver: request timed out\n", waiting.value())
        self.assertTrue(waiting.value().startswith(b"HTTP/1.1 503 "))

    def test_stopping(self) -> None:
        """A member that stops is not ready, whether it was asked before or not."""
        waiting = self.send("/readyz")
        self.successResultOf(self.running.member.stop())
        reason = "[-]linearizable_read failed: etcdserver: server stopped"
        self.assertIn(reason.encode(), waiting.value())
        self.assert_failed("/readyz", reason)

    def test_engine(self) -> None:
        """A member that cannot read what it has is not alive."""
        self.refuse_reads()
        reason = "cannot read db.lmdb: Input/output error"
        self.assert_failed("/livez", f"[-]serializable_read failed: {reason}")
        response = self.fetch("/health?serializable=true")
        self.assertEqual(
            (503, b'{"health":"false","reason":"RANGE ERROR:%s"}\n' % reason.encode()), response[::2]
        )

    def test_fault(self) -> None:
        """A check that itself has a fault is no good news: status 500, and a traceback in the log."""
        for name in ("active", "is_active"):
            self.patch(self.running.alarms, name, lambda *_: 1 // 0)
        self.assertEqual(500, self.status_of("/readyz"))
        self.assertEqual(500, self.status_of("/health"))
        self.assertEqual(2, len(self.flushLoggedErrors(ZeroDivisionError)))

    def status_of(self, path: str) -> int:
        """Of an answer that is not etcd's."""
        sent = self.send(path)
        self.running.end_turn()
        return int(sent.value().split()[1])


class HealthTests(ProbeCase):
    """``/health`` names the first thing that is not well."""

    def test_alarms(self) -> None:
        """An alarm is one, also for a local check, unless it is excluded by its name."""
        self.alarm("NOSPACE", "CORRUPT")
        for query, reason in (
            ("", "ALARM NOSPACE"),
            ("?serializable=true", "ALARM NOSPACE"),
            ("?exclude=NOSPACE", "ALARM CORRUPT"),
            ("?exclude=NOSPACE,CORRUPT", "ALARM NOSPACE"),
            ("?exclude=nospace&exclude=CORRUPT", "ALARM NOSPACE"),
            ("?exclude=NOSPACE&exclude=CORRUPT", ""),
        ):
            response = self.fetch(f"/health{query}")
            if reason:
                expected = (503, b'{"health":"false","reason":"%s"}\n' % reason.encode())
            else:
                expected = (200, b'{"health":"true","reason":""}')
            self.assertEqual(expected, response[::2], query)

    def test_serializable(self) -> None:
        """The check is local if the first value of ``serializable`` is exactly ``true``."""
        self.running.raft._raft.lead = 0
        for query, status in (
            ("serializable=true", 200),
            ("serializable=true&serializable=false", 200),
            ("serializable=false&serializable=true", 503),
            ("serializable=True", 503),
            ("serializable", 503),
        ):
            self.assertEqual(status, self.fetch(f"/health?{query}").status, query)


class CountTests(ProbeCase):
    """``/metrics`` has how often each check passed."""

    def test_counts(self) -> None:
        """By page, check and result; ``/health`` is counted for itself."""
        before = samples(self.fetch("/metrics").body)
        self.assertEqual(0, before["etcd_server_health_success"])
        self.assertEqual([], [name for name in before if name.startswith("etcd_server_healthcheck")])
        for path in ("/health", "/livez", "/livez", "/readyz/non_learner"):
            self.fetch(path)
        self.learner()
        self.fetch("/readyz/non_learner")
        self.alarm("CORRUPT")
        self.fetch("/health")
        found = samples(self.fetch("/metrics").body)
        for name, value in (
            ("etcd_server_health_success", 1),
            ("etcd_server_health_failures", 1),
            ("etcd_server_healthcheck{name=serializable_read,type=livez}", 1),
            ("etcd_server_healthcheck{name=non_learner,type=readyz}", 0),
            ("etcd_server_healthchecks_total{name=serializable_read,status=success,type=livez}", 2),
            ("etcd_server_healthchecks_total{name=non_learner,status=success,type=readyz}", 1),
            ("etcd_server_healthchecks_total{name=non_learner,status=error,type=readyz}", 1),
        ):
            self.assertEqual(value, found[name], name)
