"""TLS options built from flags, peer SAN verification, and self-signed certificates."""

import errno
import stat
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from tests.config.support import parsed
from tests.logs import captured_logs
from twistedetcd.config import Config
from twistedetcd.errors import UsageError
from twistedetcd.protocols.tls.certificates import read_certificates, subject_alt_names
from twistedetcd.protocols.tls.contexts import ClientTLS, ServerTLS, TLSOptions
from twistedetcd.sockets.security import (
    ALPN_PROTOCOLS,
    client_tls_options,
    enforces_peer_sans,
    ensure_auto_tls_certificates,
    is_new_member,
    peer_tls_options,
)

CLIENT = ("--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1")
NOW = datetime(2026, 1, 1, tzinfo=UTC)


class OptionsTests(SynchronousTestCase):
    """Each flag sets one TLS option."""

    def test_client_tls_flags_set_only_the_client_options(self) -> None:
        config = parsed(
            *CLIENT,
            "--cert-file=c",
            "--key-file=k",
            "--client-cert-file=cc",
            "--client-key-file=ck",
            "--client-cert-auth",
            "--client-crl-file=crl",
            "--client-cert-allowed-hostname=h,i",
            "--trusted-ca-file=t",
            "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_AES_128_GCM_SHA256",
            "--tls-min-version=",
            "--tls-max-version=TLS1.3",
        )
        self.assertEqual(
            TLSOptions(
                cert_file="c",
                key_file="k",
                client_cert_file="cc",
                client_key_file="ck",
                trusted_ca_file="t",
                client_cert_auth=True,
                allowed_hostnames=("h", "i"),
                crl_file="crl",
                min_version="",
                max_version="TLS1.3",
                cipher_suites=("ECDHE-RSA-AES128-GCM-SHA256",),
                protocols=ALPN_PROTOCOLS,
            ),
            client_tls_options(config),
        )
        self.assertIsNone(peer_tls_options(config))

    def test_peer_tls_flags_set_only_the_peer_options(self) -> None:
        config = parsed(
            "--peer-cert-file=c",
            "--peer-key-file=k",
            "--peer-client-cert-file=cc",
            "--peer-client-key-file=ck",
            "--peer-client-cert-auth",
            "--peer-crl-file=crl",
            "--peer-cert-allowed-cn=a,b",
            "--peer-trusted-ca-file=t",
        )
        self.assertEqual(
            TLSOptions(
                cert_file="c",
                key_file="k",
                client_cert_file="cc",
                client_key_file="ck",
                trusted_ca_file="t",
                client_cert_auth=True,
                allowed_cns=("a", "b"),
                crl_file="crl",
            ),
            peer_tls_options(config),
        )
        self.assertIsNone(client_tls_options(config))

    def test_peer_ca_and_hostname_flags_reach_tls_options_without_peer_cert_file(self) -> None:
        options = peer_tls_options(parsed("--peer-cert-allowed-hostname=h", "--peer-trusted-ca-file=t"))
        self.assertEqual(
            TLSOptions(cert_file="", key_file="", trusted_ca_file="t", allowed_hostnames=("h",)), options
        )

    def test_tls_is_off_without_flags_or_without_an_https_client_url(self) -> None:
        self.assertIsNone(client_tls_options(parsed()))
        self.assertIsNone(peer_tls_options(parsed()))
        self.assertIsNone(client_tls_options(parsed("--cert-file=c", "--key-file=k")))


class SANVerificationTests(SynchronousTestCase):
    """Peer SAN verification is enforced by default only in data directories that started with it."""

    def setUp(self) -> None:
        self.data = Path(self.mktemp()).absolute()
        self.member = self.data / "member"

    def config(self, *flags: str, file: str | None = None) -> Config:
        return parsed(*flags, file=file) if file else parsed(f"--data-dir={self.data}", *flags)

    def create(self, *names: str) -> None:
        """Create files in the data directory."""
        for name in names:
            (self.data / name).parent.mkdir(parents=True, exist_ok=True)
            (self.data / name).touch()

    def start(self, *flags: str) -> bool:
        """Simulate a start, and return whether SAN verification is enforced."""
        config = self.config(*flags)
        is_first_start = is_new_member(config)
        self.create("member/wal/0.wal")  # as a member does
        return enforces_peer_sans(config, is_first_start)

    def test_new_member_enforces_san_verification_across_restarts(self) -> None:
        self.assertEqual([True] * 3, [self.start() for _ in range(3)])
        self.assertTrue((self.member / "peer-addresses-checked").read_text())

    def test_existing_member_enforces_san_verification_only_with_the_flag(self) -> None:
        self.create("member/wal/0.wal")
        flag = "--peer-skip-client-san-verification"
        given = ((), (f"{flag}=false",), (), (f"{flag}=true",), (f"--experimental-{flag[2:]}=false",))
        self.assertEqual([False, True, False, False, True], [self.start(*flags) for flags in given])

    def test_new_member_enforces_san_verification_once_the_skip_flag_is_removed(self) -> None:
        self.assertFalse(self.start("--peer-skip-client-san-verification"))
        self.assertTrue(self.start())

    def test_new_member_with_a_separate_wal_dir_enforces_san_verification(self) -> None:
        wal_dir_flag = f"--wal-dir={self.mktemp()}"
        self.assertTrue(is_new_member(self.config(wal_dir_flag)))
        self.member.mkdir(parents=True)
        self.assertTrue(enforces_peer_sans(self.config(wal_dir_flag), True))

    def test_member_whose_wal_directory_exists_is_new_unless_one_has_run_there(self) -> None:
        for wal, names, expected in (
            ("wal", [], True),
            ("member/wal", [], True),
            ("wal", ["wal/lost+found/1", "wal/.keep", "lost+found/1"], True),
            ("wal", ["fixtures/peer/cert.pem", "member/enrollment.lock"], True),
            (".", ["fixtures/peer/cert.pem", "member/enrollment.lock"], True),
            (".", ["log.sqlite"], False),
            ("wal", ["wal/0.wal"], False),
            ("wal", ["member/snap/data.mdb"], False),
            ("wal", ["member.damaged-1/identity"], False),
            ("wal", ["member.replaced-1/identity"], False),
            ("wal", ["wal/.damaged-1.0.wal"], False),
            ("wal", ["wal/.replaced-1.0.wal"], False),
        ):
            self.data = Path(self.mktemp()).absolute()
            (self.data / wal).mkdir(parents=True)
            self.create(*names)
            self.assertEqual(expected, is_new_member(self.config(f"--wal-dir={self.data / wal}")), names)

    def test_skip_san_verification_is_true_false_or_unset_from_every_source(self) -> None:
        name = "peer-skip-client-san-verification"
        for config, expected in (
            (self.config(), ""),
            (self.config(f"--{name}"), True),
            (self.config(f"--{name}=0"), False),
            (self.config(f"--experimental-{name}=true"), True),
            (parsed(environment={"ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION": "false"}), False),
            (self.config(file="peer-transport-security: {skip-client-san-verification: true}"), True),
        ):
            self.assertIs(expected, config.peer_skip_client_san_verification)
        self.assertRaises(UsageError, parsed, f"--{name}=maybe")


class SelfSignedCertificateTests(SynchronousTestCase):
    """Generation of self-signed certificates."""

    def setUp(self) -> None:
        self.data = Path(self.mktemp()).absolute()
        self.logs = self.enterContext(captured_logs())

    def config(self, *flags: str) -> Config:
        """Return a configuration with both ``--auto-tls`` and ``--peer-auto-tls``."""
        return parsed(
            f"--data-dir={self.data}",
            "--listen-client-urls=https://127.0.0.1:1,https://localhost:2,https://[::1]:1,https://127.0.0.1:3",
            "--advertise-client-urls=https://a:1",
            "--auto-tls",
            "--listen-peer-urls=https://10.0.0.1:1",
            "--peer-auto-tls",
            *flags,
        )

    def certificate_bytes(self, role: str) -> bytes:
        """Return the contents of a generated certificate file."""
        return (self.data / "fixtures" / role / "cert.pem").read_bytes()

    def test_generated_files_are_private_loadable_and_at_the_paths_of_etcd(self) -> None:
        config = self.config()
        ensure_auto_tls_certificates(config, NOW)
        files = sorted(self.data.rglob("*.*"))
        self.assertEqual(
            [f"fixtures/{role}/{name}.pem" for role in ("client", "peer") for name in ("cert", "key")],
            [str(file.relative_to(self.data)) for file in files],
        )
        self.assertEqual({0o600}, {stat.S_IMODE(file.stat().st_mode) for file in files})
        for options in (client_tls_options(config), peer_tls_options(config)):
            assert options is not None
            ServerTLS(options).load()
            ClientTLS(options).load()

    def test_io_error_does_not_replace_a_certificate(self) -> None:
        config = self.config()
        ensure_auto_tls_certificates(config, NOW)
        original = self.certificate_bytes("client")
        failing_open = mock.patch("builtins.open", side_effect=OSError(errno.EIO, "Input/output error"))
        with failing_open, captured_logs() as events:
            self.assertRaises(OSError, ensure_auto_tls_certificates, config, NOW)
        self.assertEqual([], events)
        self.assertEqual(original, self.certificate_bytes("client"))

    def test_peer_auto_tls_skips_certificate_verification(self) -> None:
        options = peer_tls_options(self.config())
        assert options is not None
        self.assertTrue(options.skip_verify)

    def test_certificate_lists_each_listen_host_once(self) -> None:
        ensure_auto_tls_certificates(self.config(), NOW)
        [certificate] = read_certificates(str(self.data / "fixtures/client/cert.pem"))
        names, addresses = subject_alt_names(certificate)
        self.assertEqual((["localhost"], ["127.0.0.1", "::1"]), (names, [str(one) for one in addresses]))

    def test_certificate_validity_follows_the_flag_up_to_year_9999(self) -> None:
        for years, end in {3: NOW + timedelta(days=3 * 365), 2**64 - 1: None}.items():
            ensure_auto_tls_certificates(self.config(f"--self-signed-cert-validity={years}"), NOW)
            [certificate] = read_certificates(str(self.data / "fixtures/client/cert.pem"))
            self.assertEqual(end or datetime(9999, 12, 31, tzinfo=UTC), certificate.not_valid_after_utc)
            (self.data / "fixtures/client/cert.pem").unlink()

    def test_existing_certificate_is_kept_until_it_expires_or_for_peers_until_30_days_before(self) -> None:
        ensure_auto_tls_certificates(self.config(), NOW)
        before = self.certificate_bytes("client"), self.certificate_bytes("peer")
        ensure_auto_tls_certificates(self.config("--self-signed-cert-validity=2"), NOW + timedelta(days=334))
        self.assertEqual(before, (self.certificate_bytes("client"), self.certificate_bytes("peer")))
        ensure_auto_tls_certificates(self.config(), NOW + timedelta(days=364))
        self.assertEqual(before[0], self.certificate_bytes("client"))
        self.assertNotEqual(before[1], self.certificate_bytes("peer"))
        ensure_auto_tls_certificates(self.config(), NOW + timedelta(days=365))
        self.assertNotEqual(before[0], self.certificate_bytes("client"))

    def test_incomplete_or_mismatched_key_pair_is_regenerated(self) -> None:
        ensure_auto_tls_certificates(self.config(), NOW)
        client, peer = self.data / "fixtures/client", self.data / "fixtures/peer"
        for damage in (
            lambda: (client / "key.pem").unlink(),
            lambda: (client / "cert.pem").write_bytes(b""),
            lambda: (client / "key.pem").write_bytes((peer / "key.pem").read_bytes()),
        ):
            before = self.certificate_bytes("client")
            damage()
            ensure_auto_tls_certificates(self.config(), NOW)
            self.assertNotEqual(before, self.certificate_bytes("client"))

    def test_nothing_is_generated_without_auto_tls_or_with_explicit_files(self) -> None:
        ensure_auto_tls_certificates(parsed(f"--data-dir={self.data}"), NOW)
        given = ("--cert-file=c", "--key-file=k", "--peer-cert-file=c", "--peer-key-file=k")
        ensure_auto_tls_certificates(self.config(*given), NOW)
        self.assertFalse(self.data.exists())
