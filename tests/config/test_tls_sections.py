"""A configuration file keeps its TLS settings in sections, and no restriction outside them is lost."""

import re

import yaml
from twisted.trial.unittest import SynchronousTestCase

from tests.config.support import parsed
from tests.interop.procedures import section
from tests.manual import DOCS, manifests
from twistedetcd.config.root_password import with_root_password
from twistedetcd.errors import ConfigError

CLIENT, PEER = "client-transport-security", "peer-transport-security"
HTTPS = "listen-client-urls: https://127.0.0.1:1\nadvertise-client-urls: https://127.0.0.1:1\n"
KEY_PAIR = "cert-file: c, key-file: k"
WITH_CA = f"{KEY_PAIR}, trusted-ca-file: ca"


class SectionTests(SynchronousTestCase):
    def refusal(self, text: str) -> str:
        return str(self.assertRaises(ConfigError, lambda: with_root_password(parsed(file=text))))

    def test_ignored_restriction_is_refused_with_the_key_that_enforces_it(self) -> None:
        for line, field in {
            "client-cert-auth: true": "client_cert_auth",
            "trusted-ca-file: ca": "trusted_ca_file",
            "peer_client_cert_auth: true": "peer_client_cert_auth",
            "peer-transport-securty.trusted-ca-file: ca": "peer_trusted_ca_file",
            "client-crl-file: crl": "client_crl_file",
            "peer-cert-allowed-cn: [member]": "peer_cert_allowed_cn",
            "ClientTLSInfo.AllowedCNs: [a]": "client_cert_allowed_cn",
            "allowed-hostname: a": "client_cert_allowed_hostname",
        }.items():
            advice = self.refusal(f"{HTTPS}{CLIENT}: {{{KEY_PAIR}}}\n{line}").partition("write it as ")[2]
            key, name = advice.partition(",")[0].split(" in the section ")
            corrected = yaml.safe_load(f"{HTTPS}{CLIENT}: {{{WITH_CA}}}\n{PEER}: {{{WITH_CA}}}")
            corrected.setdefault(name, {})[key] = yaml.safe_load(line.partition(":")[2])
            config = parsed(file=yaml.safe_dump(corrected))
            self.assertTrue(getattr(config, field), line)
            self.assertNotIn("unknown key", "".join(config.warnings))

    def test_ignored_restriction_only_warns_if_it_is_off_or_in_force(self) -> None:
        for text in (
            "client-cert-auth: False",
            "trusted-ca-file: ''",
            "peer-cert-allowed-cn: []",
            f"{HTTPS}{CLIENT}: {{{WITH_CA}}}\nclient-cert-auth: true\ntrusted-ca-file: ca",
            f"{PEER}: {{{WITH_CA}, peer-client-cert-auth: true}}",
            f"x-tls: &tls {{{WITH_CA}}}\n{PEER}: *tls",
        ):
            self.assertIn("is an unknown key", "".join(parsed(file=text).warnings))

    def test_misplaced_restriction_is_refused_although_another_section_uses_its_value(self) -> None:
        text = f"{HTTPS}{CLIENT}: {{{KEY_PAIR}}}\ntrusted-ca-file: &ca ca\n{PEER}: {{trusted-ca-file: *ca}}"
        self.assertIn(f"trusted-ca-file in the section {CLIENT}", self.refusal(text))

    def test_ca_does_not_put_client_cert_auth_in_force_without_a_tls_url(self) -> None:
        self.assertIn(CLIENT, self.refusal(f"{CLIENT}: {{{WITH_CA}}}\nclient-cert-auth: true"))

    def test_error_about_a_missing_certificate_or_key_names_the_section(self) -> None:
        for text, name in {
            f"{HTTPS}cert-file: c\nkey-file: k": CLIENT,
            "listen-metrics-urls: https://127.0.0.1:1": CLIENT,
            f"{CLIENT}: {{cert-file: c}}": CLIENT,
            "listen-peer-urls: https://127.0.0.1:1": PEER,
            f"{PEER}: {{client-key-file: k}}": PEER,
            f"{PEER}: {{client-cert-auth: true}}": PEER,
            "listen-peer-urls: http://10.0.0.1:1\nroot-password-file: p": PEER,
        }.items():
            self.assertIn(name, self.refusal(text))

    def test_file_in_the_manual_equals_the_recommended_setup(self) -> None:
        texts = section(DOCS / "auto-cluster.md", "Setting up"), (DOCS / "examples/etcd.service").read_text()
        variables = dict(re.findall(r"(?m)^(?: *|Environment=)(ETCD_\w+)=(.*)", "".join(texts)))
        [settings] = manifests("configuration.md")
        config = parsed(file=yaml.safe_dump(settings))
        self.assertEqual(parsed(environment=variables), config)
