"""The example of a custom gRPC service, called by grpcio."""

import signal
import subprocess
import sys
from importlib.util import module_from_spec, spec_from_file_location
from typing import Any

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import ENVIRONMENT

SECONDS_MAX = 60.0


class GreeterTests(SynchronousTestCase):
    root = ROOT

    def setUp(self) -> None:
        example = self.root / "docs" / "examples" / "greeter.py"
        spec = spec_from_file_location("greeter", example)
        assert spec is not None and spec.loader is not None
        module: Any = module_from_spec(spec)
        spec.loader.exec_module(module)
        self.text = module.Text
        self.process = subprocess.Popen(
            [sys.executable, str(example)], stdout=subprocess.PIPE, env=ENVIRONMENT, text=True
        )
        self.addCleanup(self.process.wait, SECONDS_MAX)
        self.addCleanup(self.process.kill)
        assert self.process.stdout is not None
        self.addCleanup(self.process.stdout.close)
        port = int(self.process.stdout.readline().rpartition(" ")[2])
        self.channel = grpc.insecure_channel(f"127.0.0.1:{port}")
        self.addCleanup(self.channel.close)

    def method(self, kind: str, name: str) -> Any:
        """A callable for one method."""
        return getattr(self.channel, kind)(
            f"/greeter.Greeter/{name}",
            request_serializer=self.text.SerializeToString,
            response_deserializer=self.text.FromString,
        )

    def texts(self, *words: str) -> Any:
        return iter([self.text(text=word) for word in words])

    def test_greeter_serves_unary_and_all_kinds_of_streaming_calls(self) -> None:
        hello = self.method("unary_unary", "SayHello")
        response, call = hello.with_call(
            self.text(text="Ada"), metadata=[("language", "fr")], timeout=SECONDS_MAX
        )
        self.assertEqual("Salut, Ada!", response.text)
        metadata = dict(call.initial_metadata())
        self.assertEqual(("fr", b"\0\xff"), (metadata["spoken"], metadata["raw-bin"]))
        spell = self.method("unary_stream", "Spell")
        letters = [response.text for response in spell(self.text(text="abc"), timeout=SECONDS_MAX)]
        self.assertEqual(["a", "b", "c"], letters)
        join = self.method("stream_unary", "Join")
        self.assertEqual("a b c", join(self.texts("a", "b", "c"), timeout=SECONDS_MAX).text)
        chat = self.method("stream_stream", "Chat")
        replies = [
            response.text for response in chat(self.texts("one", "two", "bye", "lost"), timeout=SECONDS_MAX)
        ]
        self.assertEqual(["ONE", "TWO"], replies)

    def test_greeter_reports_error_status_trailers_and_deadlines(self) -> None:
        with self.assertRaises(grpc.RpcError) as caught:
            self.method("unary_unary", "SayHello")(self.text(), timeout=SECONDS_MAX)
        error: Any = caught.exception
        self.assertEqual(
            (grpc.StatusCode.INVALID_ARGUMENT, "nobody to greet"), (error.code(), error.details())
        )
        self.assertIn(("hint", "give a name"), error.trailing_metadata())
        with self.assertRaises(grpc.RpcError) as caught:
            self.method("unary_unary", "SayHelloLater")(self.text(text="Ada"), timeout=0.2)
        timed_out: Any = caught.exception
        self.assertEqual(grpc.StatusCode.DEADLINE_EXCEEDED, timed_out.code())

    def test_greeter_exits_on_sigterm(self) -> None:
        self.method("unary_unary", "SayHello")(self.text(text="Ada"), timeout=SECONDS_MAX)
        self.process.send_signal(signal.SIGTERM)
        self.assertIn(self.process.wait(SECONDS_MAX), (0, -signal.SIGTERM))
