"""TLS contexts: certificate verification in both directions, error messages, and reloading of files."""

import os
import shutil
from pathlib import Path
from typing import Any
from unittest import mock

from cryptography.hazmat.primitives.serialization import Encoding
from OpenSSL import SSL
from twisted.internet.interfaces import IOpenSSLClientConnectionCreator
from twisted.logger import formatEvent
from twisted.protocols.tls import TLSMemoryBIOProtocol
from zope.interface import implementer

from tests.certificates import CLIENT_ONLY, SERVER_ONLY, Authority
from tests.logs import captured_logs
from tests.protocols.tls.handshake import TLSHarness
from tests.protocols.tls.support import TLSCase
from tests.tiers import extended
from twistedetcd.protocols.tls import chains, system_cas
from twistedetcd.protocols.tls.contexts import ClientTLS, ServerTLS, TLSFileError, TLSOptions

FAILED = "tls: failed to verify certificate: x509: "
NOT_ALLOWED = "client certificate authentication failed"
REVOKED = r"^transport: certificate serial [0-9a-f]+ revoked \(certificate of CN=client\)$"
TIME = rf"^{FAILED}certificate has expired or is not yet valid: valid from \S+Z to \S+Z"


def unknown_ca_error(name: str) -> str:
    """The error message for a certificate signed by an unknown CA."""
    return f"{FAILED}certificate signed by unknown authority (certificate of {name})"


@implementer(IOpenSSLClientConnectionCreator)
class SessionResumingCreator:
    """A connection creator that offers an earlier session."""

    def __init__(self, creator: IOpenSSLClientConnectionCreator, session: Any) -> None:
        self._creator, self._session = creator, session

    def clientConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> SSL.Connection:
        connection = self._creator.clientConnectionForTLS(tlsProtocol)
        connection.set_session(self._session)
        return connection


class SystemCATests(TLSCase):
    """The CA is in a certificate directory, under a name that is not a hash."""

    def setUp(self) -> None:
        super().setUp()
        self.directory = Path(self.mktemp())
        (self.directory / "subdirectory").mkdir(parents=True)
        (self.directory / "dangling").symlink_to("missing")
        (self.directory / "binary").write_bytes(bytes(range(256)))
        os.mkfifo(self.directory / "fifo")
        malformed = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
        ca = Path(self.authority.ca_file).read_bytes()
        (self.directory / "company").write_bytes(malformed + ca.replace(b"\n", b"\r\n"))
        self.patch(system_cas, "SYSTEM_CA_DIRECTORIES", (str(self.directory),))
        self.enterContext(mock.patch.dict(os.environ, SSL_CERT_DIR=""))

    def test_both_sides_trust_it_despite_unusable_files_beside_it(self) -> None:
        server = self.server(trusted_ca_file="", client_cert_auth=True)
        self.assert_connected(TLSHarness(server).connect_client(self.client(trusted_ca_file="")))

    def test_environment_variable_replaces_the_system_directories(self) -> None:
        os.environ["SSL_CERT_DIR"] = "missing"
        self.assert_server_rejected(unknown_ca_error("CN=server"), self.client(trusted_ca_file=""))
        os.environ["SSL_CERT_DIR"] = f"missing::{self.directory}"
        self.assert_connected(TLSHarness(self.server()).connect_client(self.client(trusted_ca_file="")))

    def test_each_environment_variable_replaces_only_its_own_default(self) -> None:
        self.patch(system_cas, "SYSTEM_CA_BUNDLES", ("missing", self.authority.ca_file))
        for bundle, directory in (("", "missing"), ("missing", "")):
            os.environ.update(SSL_CERT_FILE=bundle, SSL_CERT_DIR=directory)
            self.assert_connected(TLSHarness(self.server()).connect_client(self.client(trusted_ca_file="")))
        os.environ["SSL_CERT_DIR"] = "missing"
        self.assert_server_rejected(unknown_ca_error("CN=server"), self.client(trusted_ca_file=""))

    def test_ca_file_excludes_it(self) -> None:
        other = Authority(self.mktemp(), "other").ca_file
        self.assert_server_rejected(unknown_ca_error("CN=server"), self.client(trusted_ca_file=other))
        self.assert_client_rejected(unknown_ca_error("CN=client"), self.client(), trusted_ca_file=other)


class HandshakeTests(TLSCase):
    """Successful handshakes and what they negotiate."""

    def test_mutual_tls_gives_the_server_the_client_certificate(self) -> None:
        harness = TLSHarness(self.server())
        server, client = harness.connect_client(self.client())
        self.assert_connected((server, client))
        self.assertEqual([], harness.failures)
        transport: Any = server.transport
        presented = transport.getPeerCertificate().to_cryptography()
        self.assertEqual("CN=client", presented.subject.rfc4514_string())

    def test_server_without_a_ca_requires_no_client_certificate(self) -> None:
        harness = TLSHarness(self.server(trusted_ca_file=""))
        self.assert_connected(harness.connect_client(self.client(("", ""))))

    def test_client_cert_file_takes_precedence_over_cert_file(self) -> None:
        other = self.authority.issue("other")
        options = {"client_cert_file": other[0], "client_key_file": other[1]}
        server, client = TLSHarness(self.server()).connect_client(self.client(self.server_files, **options))
        self.assert_connected((server, client))
        transport: Any = server.transport
        presented = transport.getPeerCertificate().to_cryptography()
        self.assertEqual("CN=other", presented.subject.rfc4514_string())

    def test_alpn_selects_the_server_preference_and_tolerates_no_match(self) -> None:
        for offered, agreed in {
            (b"h2",): b"h2",
            (b"h2", b"http/1.1"): b"h2",
            (b"http/1.1", b"h2"): b"h2",
            (b"http/1.1", b"acme-tls/1"): b"http/1.1",
            (b"h2c", b"http/1.0", b"h2"): b"h2",
            (b"other",): b"",
            (): b"",
        }.items():
            harness = TLSHarness(self.server(protocols=(b"h2", b"http/1.1")))
            sides = harness.connect_client(self.client(protocols=offered))
            self.assert_connected(sides)
            self.assertEqual(agreed, sides[1].connection.get_alpn_proto_negotiated())

    def test_host_must_match_a_listed_name_address_or_one_label_wildcard(self) -> None:
        for host in ("localhost", "LOCALHOST", "localhost.", "127.0.0.1", "a.example.com"):
            self.assert_connected(TLSHarness(self.server()).connect_client(self.client(), host))
        for host in ("127.0.0.2", "example.com", "a.b.example.com", "::1"):
            valid = "127.0.0.1" if host[0] in "1:" else "localhost, *.example.com"
            reason = f"{FAILED}certificate is valid for {valid}, not {host} (certificate of CN=server)"
            self.assert_server_rejected(reason, self.client(), host)

    def test_invalid_hostname_is_reported_as_a_certificate_mismatch(self) -> None:
        for host in ("a..b", "x" * 64):
            reason = f"certificate is valid for localhost, *.example.com, not {host}"
            self.assert_server_rejected(f"{FAILED}{reason} (certificate of CN=server)", self.client(), host)

    def test_sni_is_sent_for_hostnames_but_not_for_addresses(self) -> None:
        names = {"localhost": b"localhost", "localhost.": b"localhost", "127.0.0.1": None}
        for host, name in names.items():
            server, _ = TLSHarness(self.server()).connect_client(self.client(), host)
            self.assertEqual(name, server.connection.get_servername())

    def test_only_versions_between_min_and_max_are_negotiated(self) -> None:
        for oldest, newest, version in (("TLS1.3", "", "TLSv1.3"), ("", "TLS1.2", "TLSv1.2")):
            sides = TLSHarness(self.server(min_version=oldest, max_version=newest)).connect_client(
                self.client()
            )
            self.assert_connected(sides)
            self.assertEqual(version, sides[0].connection.get_protocol_version_name())
        self.assert_client_rejected(
            "tls: client offered only unsupported versions",
            self.client(max_version="TLS1.2"),
            min_version="TLS1.3",
        )

    def test_tls12_uses_only_the_allowed_cipher_suites(self) -> None:
        suites = ("ECDHE-ECDSA-AES256-GCM-SHA384",)
        sides = TLSHarness(self.server(cipher_suites=suites)).connect_client(
            self.client(max_version="TLS1.2")
        )
        self.assert_connected(sides)
        self.assertEqual(suites[0], sides[0].connection.get_cipher_name())
        self.assert_client_rejected(
            "tls: no cipher suite supported by both client and server",
            self.client(max_version="TLS1.2", cipher_suites=("ECDHE-ECDSA-AES128-GCM-SHA256",)),
            cipher_suites=suites,
        )

    def test_loading_fails_if_no_cipher_suite_is_supported(self) -> None:
        error = self.assertRaises(TLSFileError, self.server(cipher_suites=("A", "B")).load)
        self.assertEqual(
            "none of the cipher suites A:B can be used; choose suites that OpenSSL supports", str(error)
        )

    def test_skip_verify_accepts_any_server_certificate(self) -> None:
        other = Authority(self.mktemp(), "other")
        client = self.client(trusted_ca_file=other.ca_file, skip_verify=True)
        self.assert_connected(TLSHarness(self.server()).connect_client(client, "anything"))

    def test_session_resumption_cannot_bypass_revocation(self) -> None:
        server = self.server(crl_file=self.authority.crl_file())
        dialer = self.client(max_version="TLS1.2").creator("localhost")
        _, first = TLSHarness(server).connect_with_creator(dialer)
        self.authority.revoke(self.client_files[0])
        self.authority.crl_file()
        second, _ = TLSHarness(server).connect_with_creator(
            SessionResumingCreator(dialer, first.connection.get_session())
        )
        self.assertRegex(second.reason, REVOKED)


class RefusedClientTests(TLSCase):
    """A rejected client fails the handshake, and the server reports the reason."""

    def test_client_without_a_certificate_is_rejected_if_a_ca_is_set(self) -> None:
        for demanded in (True, False):
            self.assert_client_rejected(
                "tls: client didn't provide a certificate",
                self.client(("", "")),
                client_cert_auth=demanded,
            )

    def test_client_certificate_from_an_untrusted_ca_is_rejected(self) -> None:
        other = Authority(self.mktemp(), "other")
        self.assert_client_rejected(unknown_ca_error("CN=stranger"), self.client(other.issue("stranger")))

    def test_client_certificate_from_a_same_named_untrusted_ca_is_rejected(self) -> None:
        other = Authority(self.mktemp(), has_key_ids=False)
        self.assert_client_rejected(unknown_ca_error("CN=stranger"), self.client(other.issue("stranger")))

    def test_expired_client_certificate_is_rejected(self) -> None:
        files = self.authority.issue("late", days=-1)
        harness = TLSHarness(self.server())
        server, _ = harness.connect_client(self.client(files))
        self.assertRegex(server.reason, rf"{TIME} \(certificate of CN=late\)$")

    def test_not_yet_valid_client_certificate_is_rejected(self) -> None:
        files = self.authority.issue("early", begins_in_days=1)
        server, _ = TLSHarness(self.server()).connect_client(self.client(files))
        self.assertRegex(server.reason, rf"{TIME} \(certificate of CN=early\)$")

    def test_server_only_certificate_is_rejected_from_a_client(self) -> None:
        files = self.authority.issue("purpose", usages=SERVER_ONLY)
        reason = f"{FAILED}certificate specifies an incompatible key usage (certificate of CN=purpose)"
        self.assert_client_rejected(reason, self.client(files))
        self.assert_connected(
            TLSHarness(self.server()).connect_client(self.client(self.authority.issue("any", usages=())))
        )

    def test_every_revocation_list_in_the_crl_file_applies(self) -> None:
        """The file may also contain certificates and comments, but a damaged list fails the load."""
        other = Authority(self.mktemp(), "other")
        self.authority.revoke(self.client_files[0])
        lists = [Path(one.crl_file()).read_bytes() for one in (other, self.authority)]
        certificate, crl = Path(self.authority.ca_file).read_bytes(), Path(self.mktemp()).absolute()
        for parts in (
            lists,
            lists[::-1],
            [b"# of 2026\n", certificate, *lists],
            [b"\n", lists[0], certificate, b"the second -----\n", lists[1], certificate],
            [part.replace(b"\n", b"\r\n") for part in (certificate, *lists)],
        ):
            crl.write_bytes(b"".join(parts))
            server, _ = TLSHarness(self.server(crl_file=str(crl))).connect_client(self.client())
            self.assertRegex(server.reason, REVOKED)
        for damaged in (lists[0] + lists[1][:-40], certificate, lists[1].replace(b"\nM", b"\n?")):
            crl.write_bytes(damaged)
            error = self.assertRaises(TLSFileError, self.server(crl_file=str(crl)).load)
            self.assertRegex(str(error), "holds no usable revocation list: ")

    def test_revoked_client_certificate_is_rejected_with_pem_or_der_crl(self) -> None:
        for encoding in (Encoding.PEM, Encoding.DER):
            crl_file = self.authority.crl_file(encoding)
            self.assert_connected(TLSHarness(self.server(crl_file=crl_file)).connect_client(self.client()))
        self.authority.revoke(self.client_files[0])
        for encoding in (Encoding.PEM, Encoding.DER):
            crl_file = self.authority.crl_file(encoding)
            server, _ = TLSHarness(self.server(crl_file=crl_file)).connect_client(self.client())
            self.assertRegex(server.reason, REVOKED)

    def test_client_must_have_an_allowed_common_name(self) -> None:
        self.assert_connected(
            TLSHarness(self.server(allowed_cns=("a", "client"))).connect_client(self.client())
        )
        self.assert_client_rejected(
            f"{NOT_ALLOWED} (certificate of CN=client)",
            self.client(),
            allowed_cns=("a", "clien"),
        )

    def test_client_must_have_an_allowed_hostname_among_its_sans(self) -> None:
        """The common name does not count."""
        files = self.authority.issue("host", ["a.example.com", "10.0.0.1"], cn="b.example.com")
        for host in ("a.example.com", "10.0.0.1"):
            server = self.server(allowed_hostnames=("other", host))
            self.assert_connected(TLSHarness(server).connect_client(self.client(files)))
        self.assert_client_rejected(
            f"{NOT_ALLOWED} (certificate of CN=b.example.com)",
            self.client(files),
            allowed_hostnames=("b.example.com",),
        )

    def test_certificate_without_a_subject_is_named_by_serial_number(self) -> None:
        files = self.authority.issue("nameless", cn="")
        harness = TLSHarness(self.server(allowed_cns=("a",)))
        server, _ = harness.connect_client(self.client(files))
        self.assertRegex(server.reason, rf"^{NOT_ALLOWED} \(certificate of serial number [0-9a-f]+\)$")

    def test_control_characters_in_a_subject_are_replaced_in_errors(self) -> None:
        other = Authority(self.mktemp(), "other")
        files = other.issue("long", cn="a\nb" + 61 * "x")
        server, _ = TLSHarness(self.server()).connect_client(self.client(files))
        self.assertEqual(unknown_ca_error(f"CN=a?b{61 * 'x'}"), server.reason)


class AlertTests(TLSCase):
    """A rejected client receives the same TLS alert that etcd sends."""

    @extended
    def test_each_rejection_reason_sends_the_same_alert_as_etcd(self) -> None:
        untrusted_cas = Authority(self.mktemp(), "other"), Authority(self.mktemp())
        revoked = self.authority.issue("revoked", ["a"])
        self.authority.revoke(revoked[0])
        self.server_options = {"crl_file": self.authority.crl_file(), "allowed_hostnames": ("a",)}
        for alert, *presented in (
            ("unknown certificate authority", *(ca.issue("x", ["a"]) for ca in untrusted_cas)),
            ("expired certificate", self.authority.issue("late", ["a"], days=-1)),
            ("expired certificate", self.authority.issue("early", ["a"], begins_in_days=1)),
            ("bad certificate", self.authority.issue("servers", ["a"], usages=SERVER_ONLY)),
            ("bad certificate", self.authority.issue("host", ["b"]), self.authority.issue("hostless")),
            ("bad certificate", revoked),
        ):
            for files in presented:
                self.assert_alert(alert, files, "TLS1.2")
                self.assert_alert(alert, files, "TLS1.3")
        self.assert_alert("handshake failure", ("", ""), "TLS1.2")
        self.assert_alert("certificate required", ("", ""), "TLS1.3")

    def test_disallowed_common_name_sends_the_bad_certificate_alert(self) -> None:
        self.server_options = {"allowed_cns": ("a",)}
        self.assert_alert("bad certificate", self.client_files, "TLS1.3")

    def assert_alert(self, alert: str, files: tuple[str, str], version: str) -> None:
        """Assert that the client receives this alert."""
        server = self.server(**self.server_options)
        _, client = TLSHarness(server).connect_client(self.client(files, max_version=version))
        self.assertEqual(f"remote error: tls: {alert}", client.reason, (files, version))

    def test_exception_during_verification_rejects_the_certificate(self) -> None:
        self.patch(chains, "common_name", lambda certificate: 1 // 0)
        server, _ = TLSHarness(self.server(allowed_cns=("client",))).connect_client(self.client())
        self.assertFalse(server.handshake_completed)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))


class RefusedServerTests(TLSCase):
    """A rejected server fails the handshake, and the client reports the reason."""

    def test_server_certificate_from_an_untrusted_ca_is_rejected(self) -> None:
        other = Authority(self.mktemp(), "other")
        self.assert_server_rejected(unknown_ca_error("CN=server"), self.client(trusted_ca_file=other.ca_file))

    def test_client_without_a_ca_file_rejects_a_private_ca(self) -> None:
        """It uses the system's roots."""
        self.assert_server_rejected(unknown_ca_error("CN=server"), self.client(trusted_ca_file=""))

    def test_allowed_common_names_also_apply_to_the_server(self) -> None:
        self.assert_server_rejected(
            f"{NOT_ALLOWED} (certificate of CN=server)",
            self.client(allowed_cns=("client",)),
        )

    def test_client_only_certificate_is_rejected_from_a_server(self) -> None:
        self.server_files = self.authority.issue("server", ["localhost"], usages=CLIENT_ONLY)
        self.assert_server_rejected(
            f"{FAILED}certificate specifies an incompatible key usage (certificate of CN=server)",
            self.client(),
        )

    def test_rejected_server_reports_the_alert_it_received(self) -> None:
        other = Authority(self.mktemp(), "other")
        harness = TLSHarness(self.server())
        harness.connect_client(self.client(trusted_ca_file=other.ca_file))
        [(_, reason)] = harness.failures
        self.assertEqual("remote error: tls: bad certificate", reason)

    def test_leaf_certificate_in_the_ca_file_is_trusted(self) -> None:
        """This matches Go."""
        leaf_trusting_client = self.client(trusted_ca_file=self.server_files[0])
        self.assert_connected(TLSHarness(self.server()).connect_client(leaf_trusting_client))


class ChainTests(TLSCase):
    """Chains with an intermediate CA."""

    def setUp(self) -> None:
        super().setUp()
        self.intermediate = Authority(self.authority.directory, "below", self.authority)
        self.server_files = self.intermediate.issue("server", ["localhost"])
        self.client_files = self.intermediate.issue("client")

    def test_intermediates_in_the_certificate_file_are_presented(self) -> None:
        self.assert_connected(TLSHarness(self.server()).connect_client(self.client()))

    def test_trusting_the_intermediate_ca_is_sufficient(self) -> None:
        intermediate_file = self.intermediate.ca_file
        self.assert_connected(
            TLSHarness(self.server(trusted_ca_file=intermediate_file)).connect_client(
                self.client(trusted_ca_file=intermediate_file)
            )
        )

    def test_chain_without_its_intermediate_is_rejected(self) -> None:
        path = Path(self.client_files[0])
        first, end, _ = path.read_bytes().partition(b"-----END CERTIFICATE-----\n")
        path.write_bytes(first + end)
        self.assert_client_rejected(unknown_ca_error("CN=client"), self.client())

    def test_dialer_rejects_a_revoked_intermediate_ca(self) -> None:
        self.authority.revoke(self.intermediate.ca_file)
        _, client = TLSHarness(self.server()).connect_client(self.dialer(crl_file=self.authority.crl_file()))
        self.assertIn("revoked (certificate of CN=below)", client.reason)

    def test_revoked_intermediate_ca_is_rejected(self) -> None:
        self.authority.revoke(self.intermediate.ca_file)
        server, _ = TLSHarness(self.server(crl_file=self.authority.crl_file())).connect_client(self.client())
        self.assertRegex(
            server.reason, r"^transport: certificate serial \w+ revoked \(certificate of CN=below\)$"
        )


class FilesTests(TLSCase):
    """Files are read when they are loaded, and again when they change."""

    def test_constructors_do_not_read_any_files(self) -> None:
        options = TLSOptions(cert_file="nowhere", key_file="nowhere", trusted_ca_file="nowhere")
        ServerTLS(options)
        ClientTLS(options)

    def test_load_error_names_the_unusable_file_and_the_problem(self) -> None:
        cert_file, key_file = self.server_files
        damaged = str(Path(self.mktemp()))
        Path(damaged).write_text("nonsense")
        _, other_key = self.client_files
        for options, text in (
            ({"cert_file": "nowhere"}, "^cannot read nowhere: No such file or directory$"),
            ({"key_file": ""}, f"^TLS needs both a certificate and its key, but got {cert_file}$"),
            ({"key_file": "a\0b"}, "^cannot read a\0b: embedded null byte$"),
            ({"key_file": "nowhere"}, "^cannot read nowhere: No such file or directory$"),
            ({"trusted_ca_file": "nowhere"}, "^cannot read nowhere: No such file or directory$"),
            ({"cert_file": damaged}, f"^{damaged} holds no usable certificate: "),
            ({"key_file": damaged}, f"^{damaged} holds no usable private key: "),
            ({"trusted_ca_file": damaged}, f"^{damaged} holds no usable certificate: "),
            (
                {"key_file": other_key},
                f"^the key in {other_key} does not belong to the certificate in {cert_file}$",
            ),
        ):
            for side in (
                self.server(**options),
                ClientTLS(
                    TLSOptions(
                        **{  # type: ignore[arg-type]
                            "cert_file": cert_file,
                            "key_file": key_file,
                            "trusted_ca_file": self.authority.ca_file,
                            **options,
                        }
                    )
                ),
            ):
                self.assertRegex(str(self.assertRaises(TLSFileError, side.load)), text)
        error = self.assertRaises(TLSFileError, self.server(crl_file=damaged).load)
        self.assertRegex(str(error), f"^{damaged} holds no usable revocation list: ")

    def _replace(self, files: tuple[str, str], by: tuple[str, str]) -> None:
        for old, new in zip(files, by, strict=True):
            os.replace(new, old)

    def _presented_subject(self, server: ServerTLS) -> str:
        _, client = TLSHarness(server).connect_client(self.client(skip_verify=True))
        presented = client.connection.get_peer_certificate(as_cryptography=True)
        assert presented is not None
        return presented.subject.rfc4514_string()

    def test_replaced_certificate_applies_to_new_connections_only(self) -> None:
        server = self.server()
        harness = TLSHarness(server)
        earlier = harness.connect_client(self.client())
        self._replace(self.server_files, self.authority.issue("new"))
        self.assertEqual("CN=new", self._presented_subject(server))
        self.assert_connected(earlier)

    def test_half_replaced_key_pair_keeps_the_old_one_and_warns_once(self) -> None:
        server = self.server()
        server.load()
        new_cert, new_key = self.authority.issue("new")
        os.replace(new_cert, self.server_files[0])
        with captured_logs() as logged:
            self.assertEqual(["CN=server"] * 2, [self._presented_subject(server) for _ in range(2)])
        [line] = [formatEvent(event) for event in logged]
        self.assertRegex(
            line, "^cannot reload TLS files; keeping the previous ones: the key in .* does not belong to"
        )
        os.replace(new_key, self.server_files[1])
        self.assertEqual("CN=new", self._presented_subject(server))

    def test_deleted_files_keep_the_loaded_context_and_warn(self) -> None:
        server = self.server()
        server.load()
        shutil.rmtree(self.authority.directory)
        with captured_logs() as logged:
            connection = server.serverConnectionForTLS(None)  # type: ignore[arg-type]
        self.assertIsNotNone(connection)
        [line] = [formatEvent(event) for event in logged]
        self.assertIn("cannot read", line)

    def test_updated_crl_applies_without_a_restart(self) -> None:
        server = self.server(crl_file=self.authority.crl_file())
        self.assert_connected(TLSHarness(server).connect_client(self.client()))
        self.authority.revoke(self.client_files[0])
        self.authority.crl_file()
        refused, _ = TLSHarness(server).connect_client(self.client())
        self.assertRegex(refused.reason, REVOKED)

    def test_dialer_rejects_a_server_as_soon_as_its_crl_lists_it(self) -> None:
        client = self.dialer(crl_file=self.authority.crl_file())
        self.assert_connected(TLSHarness(self.server()).connect_client(client))
        self.authority.revoke(self.server_files[0])
        self.authority.crl_file()
        _, refused = TLSHarness(self.server()).connect_client(client)
        self.assertIn("revoked (certificate of CN=server)", refused.reason)

    def test_serial_number_in_another_issuer_s_crl_rejects_a_client_but_no_server(self) -> None:
        other = Authority(self.mktemp(), "other")
        other.revoke(self.server_files[0])
        other.revoke(self.client_files[0])
        self.assert_connected(
            TLSHarness(self.server()).connect_client(self.dialer(crl_file=other.crl_file()))
        )
        refused, _ = TLSHarness(self.server(crl_file=other.crl_file())).connect_client(self.client())
        self.assertRegex(refused.reason, REVOKED)

    def test_crl_signed_with_a_ca_s_new_key_still_revokes_a_server_of_its_old_key(self) -> None:
        rekeyed = Authority(self.mktemp())
        rekeyed.revoke(self.server_files[0])
        _, refused = TLSHarness(self.server()).connect_client(self.dialer(crl_file=rekeyed.crl_file()))
        self.assertIn("revoked (certificate of CN=server)", refused.reason)

    def test_client_ignores_the_crl_file_of_options_that_it_shares_with_a_server(self) -> None:
        self.authority.revoke(self.server_files[0])
        for crl_file in ("missing", self.authority.crl_file()):
            self.assert_connected(TLSHarness(self.server()).connect_client(self.client(crl_file=crl_file)))

    def test_replaced_ca_file_applies_on_both_sides_without_a_restart(self) -> None:
        server, client = self.server(), self.client()
        self.assert_connected(TLSHarness(server).connect_client(client))
        other = Authority(self.mktemp(), "other")
        os.replace(other.ca_file, self.authority.ca_file)
        _, refused = TLSHarness(server).connect_client(client)
        self.assertEqual(unknown_ca_error("CN=server"), refused.reason)
        self._replace(self.server_files, other.issue("server", ["localhost"]))
        refused, _ = TLSHarness(server).connect_client(client)
        self.assertEqual(unknown_ca_error("CN=client"), refused.reason)
        self._replace(self.client_files, other.issue("client"))
        self.assert_connected(TLSHarness(server).connect_client(client))
