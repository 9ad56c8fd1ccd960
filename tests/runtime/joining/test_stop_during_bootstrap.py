"""A member that is stopped while it waits for its peers does not start."""

import os
import socket
from typing import Any

from twisted.internet import reactor
from twisted.internet.defer import inlineCallbacks
from twisted.internet.task import deferLater
from twisted.trial.unittest import TestCase

from twistedetcd.config import parse
from twistedetcd.errors import StoppedError
from twistedetcd.service import EtcdService


class StoppedTests(TestCase):
    """The peers accept connections and never respond."""

    @inlineCallbacks
    def test_stop_during_bootstrap_join_or_discovery_creates_no_data_directory(self) -> Any:
        silent = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
        ports = [one.getsockname()[1] for one in silent]
        others = ",".join(f"m{port}=http://127.0.0.1:{port}" for port in ports)
        cluster = f"--initial-cluster=one=http://localhost:2380,{others}"
        for mode_flags in (
            [cluster],
            [cluster, "--initial-cluster-state=existing"],
            ["--discovery-token=a", f"--discovery-endpoints=127.0.0.1:{ports[0]}"],
        ):
            directory = self.mktemp()
            flags = ["--name=one", f"--data-dir={directory}", *mode_flags]
            etcd = EtcdService(parse(flags, {}, lambda path: b""), reactor)
            etcd.startService()
            yield deferLater(reactor, 0.05)  # type: ignore[arg-type]
            ready = etcd.ready
            self.assertNoResult(ready)
            yield etcd.stopService()
            self.failureResultOf(ready, StoppedError)
            self.assertFalse(os.path.exists(directory))
            yield deferLater(reactor, 0)  # type: ignore[arg-type]
        for one in silent:
            one.close()
