"""Clients with a user name and password, against servers with and without authentication."""

import json

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.servers import etcdctls, our_server, run
from twistedetcd.pb.rpc_pb2 import AuthenticateRequest, PutRequest, RangeRequest, RangeResponse


class UserTests(SynchronousTestCase):
    """Authentication is disabled."""

    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.server.start()
        self.server.call("/etcdserverpb.KV/Put", PutRequest(key=b"a", value=b"1"))

    def test_etcdctl_with_credentials_works_while_auth_is_disabled(self) -> None:
        if not etcdctls():
            raise SkipTest("needs etcdctl")
        for program in etcdctls().values():
            endpoint = f"--endpoints={self.server.endpoint}"
            self.assertEqual("a\n1\n", run(program, endpoint, "--user=root:x", "get", "a"))

    def test_login_fails_but_stale_tokens_are_ignored_while_auth_is_disabled(self) -> None:
        with self.assertRaises(grpc.RpcError) as caught:
            self.server.call(
                "/etcdserverpb.Auth/Authenticate", AuthenticateRequest(name="root", password="x")
            )
        self.assertEqual("etcdserver: authentication is not enabled", caught.exception.details())
        get = self.server.channel.unary_unary(
            "/etcdserverpb.KV/Range",
            request_serializer=RangeRequest.SerializeToString,
            response_deserializer=RangeResponse.FromString,
        )
        for metadata in ((), (("token", "stale.17"),), (("authorization", "Bearer stale.17"),)):
            self.assertEqual(1, get(RangeRequest(key=b"a"), metadata=metadata, timeout=10).count)


class AuthenticationTests(SynchronousTestCase):
    def test_roles_set_up_with_etcdctl_are_enforced_and_audited_without_secrets(self) -> None:
        if not etcdctls():
            raise SkipTest("needs etcdctl")
        program = etcdctls()[max(etcdctls())]
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        audit = server.directory / "audit"
        server.start(f"--audit-log={audit}")

        def etcdctl(*command: str) -> str:
            return run(program, f"--endpoints={server.endpoint}", *command)

        for command in (
            "user add root:hidden",
            "role add root",
            "user grant-role root root",
            "role add app",
            "role grant-permission app --prefix=true readwrite /app/",
            "user add ann:hidden",
            "user grant-role ann app",
            "auth enable",
        ):
            etcdctl(*command.split())
        self.assertEqual("OK\n", etcdctl("--user=ann:hidden", "put", "/app/a", "1"))
        self.assertEqual("/app/a\n1\n", etcdctl("--user=ann:hidden", "get", "/app/a"))
        for user, refusal in {
            "ann:hidden": "permission denied",
            "ann:wrong": "invalid user ID or password",
            "bob:hidden": "invalid user ID or password",
        }.items():
            with self.assertRaisesRegex(AssertionError, refusal):
                etcdctl(f"--user={user}", "put", "/other", "1")
        with self.assertRaisesRegex(AssertionError, "user name is empty"):
            etcdctl("get", "/app/a")
        server.stop()
        text = audit.read_text()
        self.assertNotIn("hidden", text)
        done = [json.loads(line) for line in text.splitlines()]
        puts = [
            (line["user"], line["request"], line["result"]) for line in done if "KV/Put" in line["method"]
        ]
        self.assertEqual(
            [("ann", [{"key": "/app/a"}], "OK"), ("ann", [{"key": "/other"}], "PERMISSION_DENIED")], puts
        )
