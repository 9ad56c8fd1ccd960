"""Validation of the TLS flags, with etcd's messages where etcd has one."""

from tests.config.support import ConfigErrorCase, parsed
from twistedetcd.errors import ConfigError

CLIENT = ("--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1")
FILES = ("--cert-file=c", "--key-file=k")
PEER = ("--listen-peer-urls=https://127.0.0.1:2",)
PEER_FILES = ("--peer-cert-file=c", "--peer-key-file=k")


class FilesTests(ConfigErrorCase):
    """Certificate and key files."""

    def test_config_file_has_separate_client_and_peer_tls_sections(self) -> None:
        config = parsed(
            file="""
            listen-client-urls: https://127.0.0.1:1
            client-transport-security:
              {cert-file: c, key-file: k, client-cert-auth: true, trusted-ca-file: t, allowed-hostname: [h]}
            peer-transport-security: {cert-file: pc, key-file: pk, trusted-ca-file: pt, allowed-cn: [a, b]}
            cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]
            """
        )
        self.assertEqual(("c", "k", "t"), (config.cert_file, config.key_file, config.trusted_ca_file))
        self.assertEqual((True, ("h",)), (config.client_cert_auth, config.client_cert_allowed_hostname))
        self.assertEqual(
            ("pc", "pk", "pt"), (config.peer_cert_file, config.peer_key_file, config.peer_trusted_ca_file)
        )
        self.assertEqual(("a", "b"), config.peer_cert_allowed_cn)
        self.assertEqual(("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",), config.cipher_suites)

    def test_listed_common_names_are_taken_literally(self) -> None:
        for role in ("client", "peer"):
            config = parsed(
                file=f'{role}-transport-security: {{trusted-ca-file: t, allowed-cn: ["A, Inc", ""]}}'
            )
            self.assertEqual(("A, Inc", ""), getattr(config, f"{role}_cert_allowed_cn"))

    def test_revocation_lists_are_read_from_the_go_fields_that_etcd_accepts(self) -> None:
        for role in ("client", "peer"):
            text = f"{role}-transport-security: {{trusted-ca-file: t}}\n"
            config = parsed(file=text + f"{role.title()}TLSInfo: {{CRLFile: r}}")
            self.assertEqual(("r", ()), (getattr(config, f"{role}_crl_file"), config.warnings))

    def test_client_common_names_need_a_ca_and_exclude_hostnames(self) -> None:
        for more, message in {
            "": "client-transport-security.allowed-cn needs --trusted-ca-file",
            "trusted-ca-file: t, allowed-hostname: [h]": "mutually exclusive",
        }.items():
            error = self.assertRaises(
                ConfigError, parsed, file=f"client-transport-security: {{allowed-cn: [a], {more}}}"
            )
            self.assertIn(message, str(error))

    def test_certificate_and_key_must_be_set_together(self) -> None:
        for prefix in ("", "peer-"):
            for name, text in {
                "key-file": "KeyFile and CertFile must both be present[key: a, cert: ]",
                "cert-file": "KeyFile and CertFile must both be present[key: , cert: a]",
                "client-key-file": (
                    "ClientKeyFile and ClientCertFile must both be present or both absent: [key: a, cert: ]"
                ),
                "client-cert-file": (
                    "ClientKeyFile and ClientCertFile must both be present or both absent: [key: , cert: a]"
                ),
            }.items():
                self.assert_config_error([f"--{prefix}{name}=a"], text)

    def test_https_listen_url_needs_a_certificate_or_auto_tls(self) -> None:
        self.assert_config_error(
            CLIENT,
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 "
            "with HTTPS scheme",
        )
        self.assert_config_error(
            PEER, "cannot listen on TLS for 127.0.0.1:2: KeyFile and CertFile are not presented"
        )
        for flags in (
            (*CLIENT, *FILES),
            (*CLIENT, "--auto-tls"),
            (*PEER, *PEER_FILES),
            (*PEER, "--peer-auto-tls"),
        ):
            self.assertEqual((), parsed(*flags).warnings)

    def test_only_https_metrics_url_needs_a_certificate(self) -> None:
        self.assert_config_error(
            ["--listen-metrics-urls=https://127.0.0.1:3"],
            "cannot listen on TLS for 127.0.0.1:3: KeyFile and CertFile are not presented",
        )
        config = parsed("--listen-metrics-urls=https://127.0.0.1:3,http://[::1]:4", *CLIENT, *FILES)
        self.assertEqual((), config.warnings)
        self.assertEqual([("::1", 4, False), ("127.0.0.1", 3, True)], list(config.metrics_addresses))
        self.assertEqual((), parsed("--listen-metrics-urls=").listen_metrics_urls)

    def test_tls_settings_with_http_url_produce_warnings(self) -> None:
        self.assertEqual(
            (
                "http://localhost:2379: scheme is http or unix while key and cert files are present; "
                "ignoring key and cert files",
                "http://localhost:2379: scheme is http or unix while --client-cert-auth is enabled; "
                "ignoring client cert auth for this URL",
            ),
            parsed(
                "--listen-client-urls=http://localhost:2379,https://127.0.0.1:1",
                "--advertise-client-urls=https://a:1",
                *(*FILES, "--client-cert-auth", "--trusted-ca-file=t"),
            ).warnings,
        )
        self.assertEqual(
            (
                "http://localhost:2380: scheme is HTTP while key and cert files are present; "
                "ignoring key and cert files",
                "http://localhost:2380: scheme is HTTP while --peer-client-cert-auth is enabled; "
                "ignoring client cert auth for this URL",
            ),
            parsed(*PEER_FILES, "--peer-client-cert-auth", "--peer-trusted-ca-file=t").warnings,
        )

    def test_explicit_certificate_overrides_auto_tls_with_a_warning(self) -> None:
        config = parsed(*CLIENT, *FILES, "--auto-tls", *PEER, *PEER_FILES, "--peer-auto-tls")
        self.assertEqual(
            ("ignoring client auto TLS since certs given", "ignoring peer auto TLS since certs given"),
            config.warnings,
        )


class CertificateVerificationTests(ConfigErrorCase):
    """Flags that verify the certificates of clients and peers."""

    def test_certificate_verification_flags_need_a_trusted_ca_file(self) -> None:
        for flag in ("--client-cert-auth", "--client-crl-file=a", "--client-cert-allowed-hostname=a"):
            self.assert_config_error(
                [*CLIENT, *FILES, flag],
                f"{flag.partition('=')[0]} needs --trusted-ca-file to verify certificates",
            )
            parsed(*CLIENT, *FILES, flag, "--trusted-ca-file=t")
        for name in ("client-cert-auth", "crl-file=a", "cert-allowed-cn=a", "cert-allowed-hostname=a"):
            flag = f"--peer-{name}"
            self.assert_config_error(
                [*PEER, *PEER_FILES, flag],
                f"{flag.partition('=')[0]} needs --peer-trusted-ca-file to verify certificates",
            )
            parsed(*PEER, *PEER_FILES, flag, "--peer-trusted-ca-file=t")

    def test_client_cert_auth_needs_a_client_url_with_tls(self) -> None:
        flags = (*FILES, "--client-cert-auth", "--trusted-ca-file=t", "--advertise-client-urls=https://a:1")
        for urls in (
            [],
            ["--listen-client-urls=http://0.0.0.0:1,unix://socket:1"],
            ["--listen-client-http-urls=http://127.0.0.1:2"],
            ["--listen-metrics-urls=https://127.0.0.1:3"],  # It serves no keys.
        ):
            self.assert_config_error(
                [*flags, *urls],
                "--client-cert-auth would not keep any client out, because no client URL uses TLS; "
                "use https in --listen-client-urls and --advertise-client-urls, or remove --client-cert-auth",
            )
        for url in (
            "--listen-client-urls=https://127.0.0.1:1",
            "--listen-client-urls=unixs://socket:1",
            "--listen-client-urls=http://127.0.0.1:1,https://10.0.0.1:1",
            "--listen-client-http-urls=https://127.0.0.1:2",
        ):
            self.assertTrue(parsed(*flags, url).client_cert_auth)

    def test_allowed_common_names_and_hostnames_are_mutually_exclusive(self) -> None:
        self.assert_config_error(
            ["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=c"],
            'AllowedCNs and AllowedHostnames are mutually exclusive (cns=["a" "b"], hostnames=["c"])',
        )

    def test_auto_tls_cannot_be_combined_with_a_trusted_ca_file(self) -> None:
        for prefix, listening in {"": CLIENT, "peer-": PEER}.items():
            self.assert_config_error(
                [*listening, f"--{prefix}auto-tls", f"--{prefix}trusted-ca-file=t"],
                f"--{prefix}trusted-ca-file cannot be combined with --{prefix}auto-tls: "
                "generated certificates are self-signed; remove one of the flags",
            )


class VersionsTests(ConfigErrorCase):
    """TLS versions, cipher suites and certificate validity."""

    def test_tls_versions_must_be_supported_and_min_must_not_exceed_max(self) -> None:
        for name in ("min", "max"):
            self.assert_config_error(
                [f"--tls-{name}-version=TLS1.1"],
                'unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)',
            )
        self.assert_config_error(
            ["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        )
        config = parsed("--tls-min-version=", "--tls-max-version=TLS1.2")
        self.assertEqual(("", "TLS1.2"), (config.tls_min_version, config.tls_max_version))

    def test_cipher_suites_need_supported_go_names_and_tls_1_2(self) -> None:
        good = "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_128_GCM_SHA256"
        self.assertEqual(tuple(good.split(",")), parsed(f"--cipher-suites={good}").cipher_suites)
        self.assert_config_error(
            ["--cipher-suites=TLS_RSA_WITH_RC4_128_SHA"],
            'unexpected TLS cipher suite "TLS_RSA_WITH_RC4_128_SHA"',
        )
        self.assert_config_error(
            [f"--cipher-suites={good}", "--tls-min-version=TLS1.3"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        )

    def test_self_signed_validity_must_be_positive_only_with_auto_tls(self) -> None:
        self.assert_config_error(
            ["--auto-tls", "--self-signed-cert-validity=0"],
            "--self-signed-cert-validity must be greater than 0",
        )
        parsed("--self-signed-cert-validity=0")
