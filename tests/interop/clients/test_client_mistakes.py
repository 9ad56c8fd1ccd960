"""What a new user of the clients meets: wrong options, no member, and shutting down."""

import asyncio
import socket
import subprocess
import warnings

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import ENVIRONMENT, script
from twistedetcd import aio, connect, errors, sync
from twistedetcd.testing.server import ServerMixin


class OptionTests(SynchronousTestCase):
    def setUp(self):
        refusing = self.enterContext(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{refusing.getsockname()[1]}"

    def test_options_of_other_clients_are_refused_with_the_correction(self):
        for function in connect, sync.connect, aio.connect:
            self.assertRaisesRegex(TypeError, "pass an endpoint", function, host="a", port=1)
            self.assertRaisesRegex(TypeError, r"pass TLSOptions\(\)", function, tls=True)

    def test_false_for_tls_warns_the_caller_and_still_uses_tls(self):
        server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(60)
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            client = self.enterContext(sync.connect(f"127.0.0.1:{server.getsockname()[1]}", tls=False))
        [warning] = [one for one in caught if one.category is UserWarning]
        self.assertEqual(__file__, warning.filename)
        self.assertIn("tls=None", str(warning.message))
        self.addCleanup(client.mirror("key").cancel)
        connection = self.enterContext(server.accept()[0])
        self.assertEqual(b"\x16", connection.recv(1))  # the first byte of TLS

    def test_health_check_of_an_invalid_endpoint_gives_the_correction_without_a_traceback(self):
        command = [
            script("twistedetcdctl"),
            f"--endpoints={self.endpoint};{self.endpoint}",
            "endpoint",
            "health",
        ]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, env=ENVIRONMENT)
        self.assertEqual(1, done.returncode)
        self.assertRegex(done.stderr, r"\AError: .*with commas")

    def test_fractional_ttl_is_refused_with_the_next_integer(self):
        client = self.enterContext(sync.connect(self.endpoint))
        message = "ttl_seconds must be an integer, not 0.5: pass one such as 1"
        self.assertRaisesRegex(TypeError, message, client.put, "a", "1", ttl_seconds=0.5)
        self.assertRaisesRegex(TypeError, message, client.lease, 0.5)
        self.assertRaisesRegex(TypeError, message, client.lock("a", 0.5).acquire)

    def test_watch_waits_for_call_seconds_and_names_the_cause(self):
        client = self.enterContext(sync.connect(self.endpoint, call_seconds=0.2))
        for one in client, client.prefixed("a/").prefixed("b/"):
            message = f"accepted the watch within 0.2 s: .*{self.endpoint}"
            self.assertRaisesRegex(errors.CallTimeoutError, message, one.watch, "key")


class ShutdownTests(ServerMixin, SynchronousTestCase):
    def test_cancelled_watch_delivers_its_events_and_ends_quietly_after_the_client_is_closed(self):
        with sync.connect(self.etcd_server.url) as client:
            cancelled, left_open = client.watch("key"), client.watch("other")
            client.put("key", "1")
            client.watch("key", revision=1).next()  # By now, the earlier watch has its event too.
            cancelled.cancel()
        self.assertEqual([b"1"], [event.kv.value for event in cancelled])
        self.assertRaises(errors.ClientClosedError, left_open.next)

    def test_cancelled_mirror_ends_quietly_after_the_client_is_closed(self):
        with sync.connect(self.etcd_server.url) as client, client.mirror("absent") as mirror:
            events = iter(mirror)
        self.assertEqual([], list(events))

    def test_cancelled_asyncio_watch_ends_quietly_after_the_client_is_closed(self):
        async def read_after_closing():
            async with aio.connect(self.etcd_server.url) as client, client.watch("absent") as watch:
                pass
            return [event async for event in watch]

        self.assertEqual([], asyncio.run(read_after_closing()))
