"""The health endpoints respond byte for byte as etcd's do."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.logger import formatEvent

from tests.api.http.http_case import HTTPCase, Response
from tests.api.metric_samples import samples
from tests.logs import captured_logs
from tests.tiers import extended
from twistedetcd.errors import BackendError
from twistedetcd.pb.rpc_pb2 import AlarmType
from twistedetcd.server.member import EtcdServer

READYZ = {"data_corruption", "serializable_read", "linearizable_read", "non_learner"}


class ProbeCase(HTTPCase):
    """A member whose alarms, learner status and backend the tests control."""

    def set_alarms(self, *names: str) -> None:
        """Make these the only active alarms."""
        alarms = self.running.alarms
        for alarm in alarms.active():
            alarms.deactivate(alarm.alarm, alarm.memberID)
        for name in names:
            alarms.activate(AlarmType.Value(name), 7)

    def become_learner(self) -> None:
        self.patch(EtcdServer, "is_learner", True)

    def fail_backend_reads(self) -> None:
        """Make backend reads fail."""
        self.running.put(b"k")
        self.running.pump(1.0)

        def refuse(*_: object) -> Any:
            raise BackendError("cannot read db.lmdb: Input/output error")

        self.patch(self.running.write_buffer, "records", refuse)

    def lines(self, response: Response) -> set[str]:
        """The lines about checks, which may come in any order."""
        return {line for line in response.body.decode().split("\n") if line.startswith("[")}


class HealthyProbeTests(ProbeCase):
    def test_passing_probes_respond_with_plain_text_ok(self) -> None:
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

    def test_verbose_parameter_lists_each_check_whatever_its_value(self) -> None:
        for parameter in ("verbose", "verbose=", "verbose=false", "x=1&verbose=1"):
            response = self.fetch(f"/livez?{parameter}")
            self.assertEqual(b"[+]serializable_read ok\nok\n", response.body)
            response = self.fetch(f"/readyz?{parameter}")
            self.assertEqual({f"[+]{name} ok" for name in READYZ}, self.lines(response))
            self.assertTrue(response.body.endswith(b" ok\nok\n"))
        self.assertEqual(b"ok\n", self.fetch("/livez?VERBOSE").body)
        self.assertEqual(b"[+]non_learner ok\nok\n", self.fetch("/readyz/non_learner?verbose").body)

    def test_each_exclude_parameter_skips_one_check(self) -> None:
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

    def test_unknown_excluded_checks_are_ignored_and_not_logged_at_every_probe(self) -> None:
        with captured_logs() as events:
            response = self.fetch("/livez?exclude=non_learner&exclude=a%0Ab&exclude=%FF&verbose")
            self.fetch("/livez?exclude=non_learner")
        self.assertEqual(b"[+]serializable_read ok\nok\n", response.body)
        [logged] = [formatEvent(event) for event in events]
        self.assertEqual(
            "ignoring unknown names in ?exclude=: "
            "/livez has no such checks: ['a\\nb', 'non_learner', '\ufffd']",
            logged,
        )

    def test_unknown_paths_below_the_probes_return_404(self) -> None:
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

    def test_probes_allow_only_get_and_options(self) -> None:
        for path in ("/livez", "/readyz", "/readyz/non_learner"):
            for method in ("POST", "PUT", "DELETE"):
                response = self.fetch(path, method)
                self.assertEqual((405, b"Method Not Allowed\n"), (response.status, response.body))
                self.assertEqual(b"GET", response.headers[b"Allow"])
            self.assertEqual((405, b""), self.fetch(path, "HEAD")[::2])
            self.assertEqual((200, b""), self.fetch(path, "OPTIONS")[::2])

    def test_only_the_linearizable_read_check_delays_a_probe(self) -> None:
        self.assertEqual(b"", self.send("/readyz").value())
        self.assertIn(b"ok\n", self.send("/livez").value())
        self.assertIn(b"ok\n", self.send("/readyz?exclude=linearizable_read").value())


class FailingProbeTests(ProbeCase):
    def assert_failed(self, path: str, *failed: str) -> None:
        """Check for status 503 and the failed checks' lines, with or without ``verbose``."""
        response = self.fetch(path)
        self.assertEqual(503, response.status, response.body)
        self.assertEqual(set(failed), {line for line in self.lines(response) if not line.endswith(" ok")})
        self.assertTrue(response.body.endswith(b"\n\n"))
        self.assertNotIn(b"\nok\n", response.body)
        self.assertEqual(b"text/plain; charset=utf-8", response.headers[b"Content-Type"])
        self.assertEqual(b"nosniff", response.headers[b"X-Content-Type-Options"])

    def test_corrupt_alarm_fails_readyz_but_not_livez(self) -> None:
        """A NOSPACE alarm fails neither."""
        self.set_alarms("NOSPACE")
        self.assertEqual(200, self.fetch("/readyz").status)
        self.set_alarms("NOSPACE", "CORRUPT")
        for path in ("/readyz", "/readyz?verbose", "/readyz/data_corruption"):
            self.assert_failed(path, "[-]data_corruption failed: alarm activated: CORRUPT")
        self.assertEqual(200, self.fetch("/readyz?exclude=data_corruption").status)
        self.assertEqual(200, self.fetch("/livez").status)

    def test_learner_is_live_and_healthy_but_not_ready(self) -> None:
        self.become_learner()
        self.assert_failed("/readyz", "[-]non_learner failed: not supported for learner")
        self.assertEqual(200, self.fetch("/health").status)
        self.assertEqual(200, self.fetch("/livez").status)

    def test_readyz_fails_if_the_member_turns_out_to_be_a_learner_while_it_catches_up(self) -> None:
        caught_up: Deferred[None] = Deferred()
        self.patch(self.running.node.reads, "wait_for_read_index", lambda for_learners: caught_up)
        waiting = self.send("/readyz")
        self.become_learner()
        caught_up.callback(None)
        self.running.end_turn()
        self.assertIn(b"[-]non_learner failed", waiting.value())

    def test_readyz_fails_when_the_linearizable_read_times_out(self) -> None:
        self.patch(self.running.node.raft, "immediate_read_index", lambda: None)
        self.patch(self.running.node.reads, "_request_read_index", lambda context: None)
        waiting = self.send("/readyz")
        self.running.pump(6.9)
        self.assertEqual(b"", waiting.value())
        self.assertEqual(200, self.fetch("/livez").status)
        self.running.pump(0.3)
        self.assertIn(b"[-]linearizable_read failed: etcdserver: request timed out\n", waiting.value())
        self.assertTrue(waiting.value().startswith(b"HTTP/1.1 503 "))

    def test_stopping_member_fails_pending_and_new_readiness_probes(self) -> None:
        waiting = self.send("/readyz")
        self.successResultOf(self.running.member.stop())
        reason = "[-]linearizable_read failed: etcdserver: server stopped"
        self.assertIn(reason.encode(), waiting.value())
        self.assert_failed("/readyz", reason)

    def test_backend_read_error_fails_livez_and_health(self) -> None:
        self.fail_backend_reads()
        reason = "cannot read db.lmdb: Input/output error"
        self.assert_failed("/livez", f"[-]serializable_read failed: {reason}")
        response = self.fetch("/health?serializable=true")
        self.assertEqual(
            (503, b'{"health":"false","reason":"RANGE ERROR:%s"}\n' % reason.encode()), response[::2]
        )

    def test_exception_in_a_health_check_is_logged_and_returns_500(self) -> None:
        for name in ("active", "is_active"):
            self.patch(self.running.alarms, name, lambda *_: 1 // 0)
        self.assertEqual(500, self.status_of("/readyz"))
        self.assertEqual(500, self.status_of("/health"))
        self.assertEqual(2, len(self.flushLoggedErrors(ZeroDivisionError)))

    def status_of(self, path: str) -> int:
        """Return the status of a response that lacks etcd's headers."""
        sent = self.send(path)
        self.running.end_turn()
        return int(sent.value().split()[1])


class HealthTests(ProbeCase):
    """``/health`` reports the first problem that it finds."""

    def test_active_alarm_fails_health_unless_excluded_by_name(self) -> None:
        self.set_alarms("NOSPACE", "CORRUPT")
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

    def test_health_is_serializable_only_if_the_first_value_is_exactly_true(self) -> None:
        self.running.raft._raft.lead = 0
        for query, status in (
            ("serializable=true", 200),
            ("serializable=true&serializable=false", 200),
            ("serializable=false&serializable=true", 503),
            ("serializable=True", 503),
            ("serializable", 503),
        ):
            self.assertEqual(status, self.fetch(f"/health?{query}").status, query)


@extended
class ProbeMetricsTests(ProbeCase):
    def test_probe_results_are_counted_by_endpoint_check_and_outcome(self) -> None:
        before = samples(self.fetch("/metrics").body)
        self.assertEqual(0, before["etcd_server_health_success"])
        self.assertEqual([], [name for name in before if name.startswith("etcd_server_healthcheck")])
        for path in ("/health", "/livez", "/livez", "/readyz/non_learner"):
            self.fetch(path)
        self.become_learner()
        self.fetch("/readyz/non_learner")
        self.set_alarms("CORRUPT")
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
