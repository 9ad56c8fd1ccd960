"""The programs of the tutorial and of the page on embedding."""

from __future__ import annotations

from typing import Any
from unittest import mock

from twisted.application.service import IService
from twisted.internet import reactor
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.trial.unittest import SynchronousTestCase, TestCase
from twisted.web.client import Agent, readBody

from tests.manual import programs
from tests.service.support import config_of
from twistedetcd import EtcdService
from twistedetcd.client.channel import connect
from twistedetcd.errors import StoppedError
from twistedetcd.testing.cluster import SimulatedCluster


class TutorialTests(SynchronousTestCase):
    """The program that follows a key."""

    def test_tutorial_program_prints_each_value_across_a_leader_crash(self) -> None:
        [follow] = programs("tutorial.md")
        cluster = SimulatedCluster(members=3)
        put = cluster.client().put
        printed: list[str] = []
        names: dict[str, Any] = {"print": lambda text, flush: printed.append(text)}
        with mock.patch("twisted.internet.task.react") as react:
            exec(compile(follow, "follow.py", "exec"), names)

        def connect_in_memory(endpoints: list[str]) -> Any:
            connect(cluster.clock, endpoints)  # validates them; an unused channel opens no connection
            return cluster.client()

        names["connect"] = connect_in_memory
        cluster.result(put(b"greeting", b"hello"))
        [[main]] = [call.args for call in react.call_args_list]
        running = Deferred.fromCoroutine(main(cluster.clock))
        cluster.advance(1.0)
        cluster.crash(cluster.leader)
        cluster.advance(5.0)
        cluster.result(put(b"greeting", b"hello again"))
        cluster.advance(1.0)
        self.assertEqual(["hello", "hello again"], printed)
        cluster.close()
        self.failureResultOf(running, StoppedError)


class EmbeddingTests(TestCase):
    """The application that counts visits."""

    timeout = 60

    @inlineCallbacks
    def test_embedding_docs_example_increments_its_counter_on_each_http_request(self) -> Any:
        program, _ = programs("embedding.md")
        names: dict[str, Any] = {}
        config = config_of(self.mktemp())
        with mock.patch("twistedetcd.Config.from_options", return_value=config):
            exec(compile(program, "visits.tac", "exec"), names)
        application = IService(names["application"])
        application.startService()
        self.addCleanup(application.stopService)
        etcd = names["etcd"]
        yield etcd.ready
        port = etcd.client_ports[0].getHost().port
        for number in (1, 2):
            response = yield Agent(reactor).request(b"GET", b"http://127.0.0.1:%d/visits" % port)
            body = yield readBody(response)
            self.assertEqual(b"visit %d\n" % number, body)

    @inlineCallbacks
    def test_child_service_of_the_member_can_write_while_it_stops(self) -> Any:
        names: dict[str, Any] = {}
        config = config_of(self.mktemp())
        with mock.patch("twistedetcd.Config.from_options", return_value=config):
            exec(compile("\n".join(programs("embedding.md")), "visits.tac", "exec"), names)
        application = IService(names["application"])
        application.startService()
        yield names["etcd"].ready
        yield application.stopService()
        restarted = EtcdService(config)
        restarted.startService()
        self.addCleanup(restarted.stopService)
        yield restarted.ready
        response = yield restarted.client.range(b"status")
        self.assertEqual([b"stopped"], [one.value for one in response.kvs])
