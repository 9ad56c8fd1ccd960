"""Client TLS with etcdctl, grpcio and Python's ssl module."""

import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from http.client import HTTPSConnection
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import grpc  # type: ignore[import-untyped]
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.certificates import CLIENT_ONLY, SERVER_ONLY, Authority
from tests.interop.servers import (
    ENVIRONMENT,
    Server,
    etcdctls,
    free_ports,
    our_server,
    read_complete_lines,
    reference_server,
    run,
    wait_until,
)
from tests.protocols.tls.test_callbacks import hardened
from tests.tiers import LONG
from twistedetcd.cli.ctl.endpoints import http_get
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.protocols.tls.certificates import common_name
from twistedetcd.protocols.tls.fields import Certificate

PUT = "/etcdserverpb.KV/Put"
COMMAND_SECONDS_MAX = 30.0
FAILED = "^tls: failed to verify certificate: x509: "
Files = tuple[str, str]


class TLSCase(SynchronousTestCase):
    """A member with an https URL, a CA, and a client certificate."""

    def setUp(self) -> None:
        self.authority = Authority(self.mktemp())
        self.server_files = self.authority.issue("server", ["127.0.0.1", "localhost"])
        self.client_files = self.authority.issue("client")
        self.server = our_server(self.mktemp(), scheme="https")
        self.addCleanup(self.server.clean_up)

    def start(self, *flags: str) -> None:
        """Start the member with its server certificate."""
        cert_file, key_file = self.server_files
        self.server.start(f"--cert-file={cert_file}", f"--key-file={key_file}", *flags)

    def start_with_client_auth(self, *flags: str) -> None:
        """Start the member so that it requires client certificates."""
        self.start("--client-cert-auth", f"--trusted-ca-file={self.authority.ca_file}", *flags)

    def rejections(self) -> list[str]:
        """Return the logged reasons for rejected connections."""
        lines = [json.loads(line) for line in read_complete_lines(self.server.log).splitlines()]
        output = [line for line in lines if line["msg"].startswith("rejected connection on client endpoint")]
        self.assertEqual({"warn"}, {line["level"] for line in output} or {"warn"})
        return [line["error"] for line in output]

    def assert_rejected(self, pattern: str) -> None:
        """Assert that exactly one rejection is logged, with this reason."""
        wait_until(lambda: bool(self.reasons()), "a rejection", self.server.log)
        [reason] = self.reasons()
        self.assertRegex(reason, pattern)

    def reasons(self) -> list[str]:
        """Return the rejections, except for clients that disconnected during a retry."""
        return [output for output in self.rejections() if not output.startswith("the connection was lost")]

    def context(self, files: Files | None = None) -> ssl.SSLContext:
        """Return a client context that trusts the CA."""
        context = ssl.create_default_context(cafile=self.authority.ca_file)
        if files is not None:
            context.load_cert_chain(*files)
        return context

    def health(self, context: ssl.SSLContext) -> bytes:
        """Get ``/health`` over HTTP/1.1."""
        with urllib.request.urlopen(f"https://{self.server.endpoint}/health", context=context) as response:
            return bytes(response.read())

    def connect_tls(self, context: ssl.SSLContext) -> ssl.SSLSocket:
        """Open a new TLS connection."""
        plain = socket.create_connection(("127.0.0.1", self.server.port), COMMAND_SECONDS_MAX)
        return context.wrap_socket(plain, server_hostname="127.0.0.1")

    def server_common_name(self) -> str:
        """Return the common name of the certificate that the member presents to a new connection."""
        with self.connect_tls(self.context(self.client_files)) as connection:
            der = connection.getpeercert(binary_form=True)
        assert der is not None
        return common_name(Certificate(der))

    def put(self, files: Files | None = None) -> PutResponse:
        """Put a key with grpcio, on a connection of its own."""
        read = [Path(path).read_bytes() for path in files or ()]
        cert, key = read or (None, None)
        root = Path(self.authority.ca_file).read_bytes()
        credentials = grpc.ssl_channel_credentials(root, key, cert)
        options = [
            ("grpc.enable_retries", 0),
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),
        ]
        with grpc.secure_channel(self.server.endpoint, credentials, options) as channel:
            handle = channel.unary_unary(
                PUT,
                request_serializer=PutRequest.SerializeToString,
                response_deserializer=PutResponse.FromString,
            )
            response: PutResponse = handle(PutRequest(key=b"a", value=b"v"), timeout=COMMAND_SECONDS_MAX)
            return response

    def assert_cannot_put(self, files: Files | None = None) -> None:
        """Assert that grpcio cannot connect."""
        with self.assertRaises(grpc.RpcError) as caught:
            self.put(files)
        self.assertEqual(grpc.StatusCode.UNAVAILABLE, caught.exception.code())

    def etcdctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command with the oldest etcdctl."""
        if not etcdctls():
            raise SkipTest("needs etcdctl")
        program = etcdctls()[min(etcdctls())]
        return subprocess.run(
            [program, f"--endpoints=https://{self.server.endpoint}", *arguments],
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            env={**ENVIRONMENT, "ETCDCTL_API": "3"},
        )

    def assert_etcdctl_fails(self, *flags: str) -> None:
        """Assert that etcdctl cannot read; it retries the handshake until its timeout."""
        done = self.etcdctl(f"--command-timeout={2000 if LONG else 300}ms", *flags, "get", "a")
        self.assertNotEqual(0, done.returncode)

    def certificate_flags(self, files: Files) -> list[str]:
        """Return etcdctl's flags for presenting a certificate."""
        return [f"--cacert={self.authority.ca_file}", f"--cert={files[0]}", f"--key={files[1]}"]


class ServedTests(TLSCase):
    def test_clients_with_a_trusted_certificate_are_served_on_one_port(self) -> None:
        self.start_with_client_auth()
        done = self.etcdctl(*self.certificate_flags(self.client_files), "put", "a", "1")
        self.assertEqual((0, "OK\n"), (done.returncode, done.stdout), done.stderr)
        self.assertEqual(3, self.put(self.client_files).header.revision)
        self.assertEqual(b'{"health":"true","reason":""}', self.health(self.context(self.client_files)))
        self.assertEqual([], self.rejections())

    def test_client_certificate_is_not_required_by_default(self) -> None:
        self.start()
        done = self.etcdctl(f"--cacert={self.authority.ca_file}", "put", "a", "1")
        self.assertEqual((0, "OK\n"), (done.returncode, done.stdout), done.stderr)
        self.assertEqual(3, self.put().header.revision)
        self.assertEqual(b'{"health":"true","reason":""}', self.health(self.context()))

    def test_certificate_common_name_authenticates_as_that_user(self) -> None:
        self.start_with_client_auth()
        files = {
            name: self.certificate_flags(self.authority.issue(name, cn=name))
            for name in ("root", "ann", "bob")
        }

        def as_user(name: str, *command: str) -> str:
            done = self.etcdctl(*files[name], *command)
            return done.stdout if done.returncode == 0 else done.stderr

        as_user("root", "user", "add", "root", "--no-password")
        as_user("root", "user", "add", "ann", "--no-password")
        for command in (
            "role add reader",
            "role grant-permission reader read a",
            "user grant-role ann reader",
        ):
            as_user("root", *command.split())
        as_user("root", "user", "grant-role", "root", "root")
        self.assertIn("Authentication Enabled", as_user("root", "auth", "enable"))
        self.assertEqual("OK\n", as_user("root", "put", "a", "1"))
        self.assertEqual("a\n1\n", as_user("ann", "get", "a"))
        for name, command in (("ann", "put a 2"), ("ann", "get b"), ("bob", "get a")):
            self.assertIn("etcdserver: permission denied", as_user(name, *command.split()))

    def test_alpn_prefers_http2_and_falls_back_to_http1(self) -> None:
        """A proxy needs HTTP/2 for gRPC."""
        self.start()
        for offered, agreed in {
            ("h2", "http/1.1"): "h2",
            ("http/1.1", "h2"): "h2",
            ("h2",): "h2",
            ("http/1.1",): "http/1.1",
        }.items():
            context = self.context()
            context.set_alpn_protocols(list(offered))
            with self.connect_tls(context) as connection:
                self.assertEqual(agreed, connection.selected_alpn_protocol())

    def test_repeated_json_requests_on_one_tls_connection_succeed(self) -> None:
        self.start()
        connection = HTTPSConnection("127.0.0.1", self.server.port, context=self.context())
        self.addCleanup(connection.close)
        for _ in range(4):
            connection.request("POST", "/v3/kv/range", json.dumps({"key": "YQ=="}))
            with connection.getresponse() as response:
                self.assertEqual(["header"], list(json.loads(response.read())))

    def test_http_endpoints_are_served_over_http2(self) -> None:
        program = shutil.which("curl")
        if program is None:
            raise SkipTest("needs curl")
        self.start()
        for path, response in {
            "/health": '{"health":"true","reason":""}2 200',
            "/version": "2 200",
            "/metrics": "2 200",
            "/x": "404 page not found\n2 404",
        }.items():
            url = f"https://{self.server.endpoint}{path}"
            write_out = "%{http_version} %{http_code}"
            output = run(
                program, "--silent", "--cacert", self.authority.ca_file, "--write-out", write_out, url
            )
            self.assertTrue(output.endswith(response), output)

    def test_mutual_tls_works_where_writable_executable_memory_is_denied(self) -> None:
        program = hardened("from twistedetcd.tap import main; main()")
        self.server = our_server(self.mktemp(), program, scheme="https")
        self.addCleanup(self.server.clean_up)
        self.start_with_client_auth()
        self.assertEqual(2, self.put(self.client_files).header.revision)
        self.assert_cannot_put()
        self.assert_rejected("^tls: client didn't provide a certificate$")

    def test_client_below_the_minimum_tls_version_is_rejected(self) -> None:
        self.start("--tls-min-version=TLS1.3")
        context = self.context()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        self.assertRaises(urllib.error.URLError, self.health, context)
        self.assert_rejected("^tls: client offered only unsupported versions$")
        self.health(self.context())

    def test_auto_tls_certificate_is_served_and_reused_after_a_restart(self) -> None:
        self.server.start("--auto-tls")
        generated = self.server.data / "fixtures" / "client" / "cert.pem"
        for _ in range(2):
            context = ssl.create_default_context(cafile=str(generated))
            self.assertEqual(b'{"health":"true","reason":""}', self.health(context))
            done = self.etcdctl("--insecure-skip-tls-verify", "--insecure-transport=false", "put", "a", "1")
            self.assertEqual((0, "OK\n"), (done.returncode, done.stdout), done.stderr)
            before = generated.read_bytes()
            self.server.stop()
            self.server.start("--auto-tls")
            self.assertEqual(before, generated.read_bytes())


class RefusedTests(TLSCase):
    """Other clients are rejected in the handshake, and the reason is logged once."""

    def test_client_without_a_certificate_is_rejected(self) -> None:
        self.start_with_client_auth()
        self.assert_cannot_put()
        self.assert_etcdctl_fails(f"--cacert={self.authority.ca_file}")
        self.assertRaises(OSError, self.health, self.context())
        self.assert_rejected("^tls: client didn't provide a certificate$")

    def test_certificate_from_another_ca_is_rejected(self) -> None:
        self.start_with_client_auth()
        untrusted = Authority(self.mktemp(), "other").issue("stranger")
        self.assert_cannot_put(untrusted)
        self.assert_etcdctl_fails(*self.certificate_flags(untrusted))
        self.assert_rejected(f"{FAILED}certificate signed by unknown authority .*CN=stranger")
        self.put(self.client_files)

    def test_expired_client_certificate_is_rejected(self) -> None:
        self.start_with_client_auth()
        expired = self.authority.issue("late", days=-1)
        self.assert_cannot_put(expired)
        self.assert_etcdctl_fails(*self.certificate_flags(expired))
        self.assert_rejected(f"{FAILED}certificate has expired or is not yet valid: .*CN=late")

    def test_certificate_revoked_while_the_member_runs_is_rejected(self) -> None:
        self.start_with_client_auth(f"--client-crl-file={self.authority.crl_file()}")
        self.put(self.client_files)
        self.authority.revoke(self.client_files[0])
        self.authority.crl_file()
        self.assert_cannot_put(self.client_files)
        self.assert_etcdctl_fails(*self.certificate_flags(self.client_files))
        self.assert_rejected("^transport: certificate serial .* revoked .*CN=client")

    def test_client_certificate_must_match_an_allowed_hostname(self) -> None:
        self.start_with_client_auth("--client-cert-allowed-hostname=good.example.com")
        self.assert_cannot_put(self.client_files)
        self.assert_rejected("^client certificate authentication failed .*CN=client")
        self.put(self.authority.issue("good", ["*.example.com"]))

    def test_allowed_common_names_of_the_config_file_apply_to_every_client_port(self) -> None:
        peer, *others = (f"127.0.0.1:{port}" for port in free_ports(3))
        cert_file, key_file = self.server_files
        settings = {
            "data-dir": os.path.abspath(self.mktemp()),
            "listen-peer-urls": f"http://{peer}",
            "initial-advertise-peer-urls": f"http://{peer}",
            "listen-client-urls": f"https://{self.server.endpoint}",
            "advertise-client-urls": f"https://{self.server.endpoint}",
            "listen-client-http-urls": f"https://{others[0]}",
            "listen-metrics-urls": f"https://{others[1]}",
            "log-format": "json",
            "log-outputs": ["stderr"],
            "client-transport-security": {
                "cert-file": cert_file,
                "key-file": key_file,
                "trusted-ca-file": self.authority.ca_file,
                "allowed-cn": ["client"],
            },
        }
        file = Path(self.mktemp()).absolute()
        file.write_text(json.dumps(settings))
        self.server.start(f"--config-file={file}")
        other = self.authority.issue("other")
        self.put(self.client_files)
        self.assert_cannot_put(other)
        for endpoint in others:
            url = f"https://{endpoint}/health"
            with urllib.request.urlopen(url, context=self.context(self.client_files)) as response:
                self.assertEqual(200, response.status)
            self.assertRaises(OSError, urllib.request.urlopen, url, context=self.context(other))

    def test_http_requests_of_twistedetcdctl_trust_the_system_directories(self) -> None:
        self.start()
        directory = Path(self.mktemp())
        directory.mkdir()
        flags = {
            "cacert": "",
            "cert": "",
            "key": "",
            "insecure-skip-tls-verify": False,
            "command-timeout": 30,
        }
        arguments = SimpleNamespace(global_flag_values=flags), f"https://{self.server.endpoint}", "/version"
        with mock.patch.dict(os.environ, SSL_CERT_DIR=str(directory)):
            self.assertRaises(OSError, http_get, *arguments)
            shutil.copy(self.authority.ca_file, directory)
            self.assertIn("etcdserver", http_get(*arguments))

    def test_twistedetcdctl_uses_tls_although_it_loads_twisted_without_tls(self) -> None:
        self.start()
        script = Path(sys.executable).with_name("twistedetcdctl")
        command = [script, f"--endpoints=https://{self.server.endpoint}", "put", "a", "b"]
        command += ["--dial-timeout=30s", "--command-timeout=30s"]
        ca_file = self.authority.ca_file
        for flags, variables in (([f"--cacert={ca_file}"], {}), ([], {"SSL_CERT_FILE": ca_file})):
            output = subprocess.check_output([*command, *flags], env={**ENVIRONMENT, **variables})
            self.assertEqual(b"OK\n", output)

    def test_plaintext_on_a_tls_port_closes_only_that_connection(self) -> None:
        self.start()
        with socket.create_connection(("127.0.0.1", self.server.port), COMMAND_SECONDS_MAX) as plain:
            plain.sendall(b"GET /health HTTP/1.1\r\n\r\n")
            while plain.recv(1024):
                pass
        self.assert_rejected("^tls: first record does not look like a TLS handshake$")
        self.put()

    def test_tls_handshake_on_a_plaintext_port_fails(self) -> None:
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        server.start()
        plain = socket.create_connection(("127.0.0.1", server.port), COMMAND_SECONDS_MAX)
        with plain, self.assertRaises(ssl.SSLError):
            self.context().wrap_socket(plain, server_hostname="127.0.0.1")
        server.call(PUT, PutRequest(key=b"a"))


class EtcdComparisonTests(TLSCase):
    def accepts(self, server: Server, files: Files) -> bool:
        """Return whether a client with this certificate gets a response."""
        context = self.context(files)
        try:
            with urllib.request.urlopen(f"https://{server.endpoint}/version", context=context):
                return True
        except OSError:
            return False

    def acceptance(self, *flags: str) -> tuple[dict[str, bool], dict[str, bool]]:
        """Return whether etcd and twistedetcd accept each certificate, by its name."""
        other, intermediate = (
            Authority(self.mktemp(), "other"),
            Authority(self.mktemp(), "below", self.authority),
        )
        clients = {
            "good": self.client_files,
            "stranger": other.issue("stranger"),
            "late": self.authority.issue("late", days=-1),
            "early": self.authority.issue("early", begins_in_days=1),
            "for servers": self.authority.issue("servers", usages=SERVER_ONLY),
            "for clients": self.authority.issue("clients", usages=CLIENT_ONLY),
            "for anything": self.authority.issue("anything", usages=()),
            "chain": intermediate.issue("chain"),
            "revoked": self.authority.issue("revoked"),
            "host": self.authority.issue("host", ["a.example.com"]),
            "wildcard": self.authority.issue("wildcard", ["*.example.com"]),
            "short wildcard": self.authority.issue("short", ["*.com"]),
            "partial wildcard": self.authority.issue("partial", ["a*.example.com"]),
            "address": self.authority.issue("address", ["10.0.0.1"]),
            "common name": self.authority.issue("common", cn="a.example.com"),
        }
        self.authority.revoke(clients["revoked"][0])
        given = [f"--cert-file={self.server_files[0]}", f"--key-file={self.server_files[1]}", *flags]
        found = []
        for make in (reference_server, our_server):
            server = make(self.mktemp(), scheme="https")
            self.addCleanup(server.clean_up)
            server.start(f"--client-crl-file={self.authority.crl_file(Encoding.DER)}", *given)
            found.append({name: self.accepts(server, files) for name, files in clients.items()})
        return found[0], found[1]

    def test_trusted_ca_admits_the_same_certificates_as_in_etcd(self) -> None:
        etcds, ours = self.acceptance(f"--trusted-ca-file={self.authority.ca_file}")
        self.assertEqual(etcds, ours)
        refused = {name for name, accepted in ours.items() if not accepted}
        self.assertEqual({"stranger", "late", "early", "for servers", "revoked"}, refused)

    def test_allowed_hostname_admits_the_same_certificates_as_in_etcd(self) -> None:
        etcds, ours = self.acceptance(
            f"--trusted-ca-file={self.authority.ca_file}",
            "--client-cert-auth",
            "--client-cert-allowed-hostname=a.example.com",
        )
        self.assertEqual(etcds, ours)
        self.assertEqual({"host", "wildcard"}, {name for name, accepted in ours.items() if accepted})


class ReloadTests(TLSCase):
    def test_replaced_certificate_is_used_once_its_key_is_replaced_too(self) -> None:
        self.start_with_client_auth()
        self.assertEqual("server", self.server_common_name())
        cert_file, key_file = self.authority.issue("renewed", ["127.0.0.1"])
        os.replace(cert_file, self.server_files[0])
        self.assertEqual("server", self.server_common_name())
        os.replace(key_file, self.server_files[1])
        self.assertEqual("renewed", self.server_common_name())
        self.put(self.client_files)
        self.server.stop()  # A thread writes the log, so only the exit completes it.
        output = self.server.log.read_text()
        self.assertEqual(1, output.count("cannot reload TLS files; keeping the previous ones: "), output)


class CloseTests(TLSCase):
    def test_client_that_is_still_sending_receives_the_whole_response(self) -> None:
        self.start()
        connection = HTTPSConnection(
            self.server.endpoint, context=self.context(), timeout=COMMAND_SECONDS_MAX
        )
        self.addCleanup(connection.close)
        for size, status in ((40_000_000, 413), (1_000_000, 200)):
            connection.request("POST", "/v3/kv/put", json.dumps({"key": "YQ==", "value": "A" * size}))
            with connection.getresponse() as response:
                self.assertEqual(status, response.status, response.read())
        tls = connection.sock
        connection.request("POST", "/v3/kv/range", '{"key": "YQ=="}', {"Connection": "close"})
        with connection.getresponse() as response:
            tls.sendall(b"\r\n")
            self.assertEqual(1_000_000, len(json.load(response)["kvs"][0]["value"]))
