"""Tests of the ``ETCDCTL_*`` environment variables as arguments for ``connect``."""

import os

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import TLSOptions, options_from_env

DEFAULTS = {"endpoints": ["127.0.0.1:2379"]}


def options(**variables: str) -> dict:
    return options_from_env({f"ETCDCTL_{name}": text for name, text in variables.items()})


def tls(**fields: object) -> dict:
    return {"tls": TLSOptions(protocols=(b"h2",), **fields)}


class OptionsFromEnvTests(SynchronousTestCase):
    def test_variables_mean_what_they_mean_to_the_command_line(self) -> None:
        for variables, expected in [
            ({}, {}),
            ({"ENDPOINTS": ":1, https://b:2/,"}, {"endpoints": ["localhost:1", "https://b:2"]}),
            ({"ENDPOINTS": "unix:a@b"}, {"endpoints": ["unix://a@b"]}),
            ({"USER": "app:a:b"}, {"user": "app", "password": "a:b"}),
            ({"USER": "a:b", "PASSWORD": "c"}, {"user": "a:b", "password": "c"}),
            ({"CACERT": "ca"}, tls(trusted_ca_file="ca")),
            ({"CERT": "cert", "KEY": "key"}, tls(cert_file="cert", key_file="key")),
            ({"INSECURE_TRANSPORT": "false"}, tls()),
            ({"INSECURE_SKIP_TLS_VERIFY": "true"}, tls(skip_verify=True)),
            ({"USER": "", "CACERT": "", "DISCOVERY_SRV": "", "INSECURE_TRANSPORT": ""}, {}),
            ({"COMMAND_TIMEOUT": "soon", "DIAL_TIMEOUT": "1s", "WRITE_OUT": "json", "API": "3"}, {}),
        ]:
            self.assertEqual(DEFAULTS | expected, options(**variables), variables)

    def test_error_names_the_variable_but_no_secret(self) -> None:
        for name, text in [
            ("ENDPOINTS", ""),
            ("ENDPOINTS", " , "),
            ("ENDPOINTS", "no-port"),
            ("ENDPOINTS", "http://app:secret,secret@host:1"),
            ("ENDPOINTS", 'http://app:secret"@host:1'),
            ("USER", "app"),
            ("USER", "app:"),
            ("USER", ":secret"),
            ("PASSWORD", "secret"),
            ("CERT", "cert"),
            ("KEY", "key"),
            ("INSECURE_TRANSPORT", "no"),
            ("INSECURE_SKIP_TLS_VERIFY", "yes"),
            ("DISCOVERY_SRV", "example.com"),
            ("AUTH_JWT_TOKEN", "secret"),
        ]:
            error = self.assertRaises(ValueError, options, **{name: text})
            self.assertIn(f"ETCDCTL_{name}", str(error))
            self.assertNotIn("secret", str(error))

    def test_process_environment_is_read_at_the_call(self) -> None:
        self.patch(os, "environ", {"ETCDCTL_ENDPOINTS": "a:1"})
        self.assertEqual({"endpoints": ["a:1"]}, options_from_env())
