"""Ignoring the warnings about unusual certificates does not affect an embedding application."""

import gc
import sys
import warnings
from pathlib import Path
from unittest.mock import patch

from cryptography import x509
from OpenSSL import SSL
from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.protocols.tls.comparison.building import PRINTABLE
from tests.protocols.tls.comparison.cases import BASE
from twistedetcd.protocols.tls.certificates import read_certificates
from twistedetcd.protocols.tls.contexts import ServerTLS, TLSOptions
from twistedetcd.protocols.tls.fields import ignore_parser_warnings


class ParserWarningTests(SynchronousTestCase):
    """Trial restores the filters after each test."""

    def unusual_certificate(self):
        return read_certificates(BASE.changed("leaf", serial=-1).write(self.mktemp()).cert_file)[0]

    def test_certificate_loads_whenever_the_application_turns_warnings_into_errors(self):
        certificate = self.unusual_certificate()
        for _ in range(2):
            warnings.simplefilter("error")
            with ignore_parser_warnings():
                self.assertIsInstance(certificate.to_cryptography(), x509.Certificate)

    def test_filter_is_also_put_first_in_a_context_that_has_its_own_filters(self):
        """Python 3.14 has such contexts, with ``-X context_aware_warnings`` or without the GIL."""
        filters_of_context = [("error", None, Warning, None, 0)]
        with (
            ignore_parser_warnings(),
            patch("warnings._get_filters", return_value=filters_of_context, create=True),
            patch("warnings.filterwarnings") as change,
            ignore_parser_warnings(),
        ):
            change.assert_called_once()

    def test_application_is_warned_about_a_certificate_that_it_parses_itself(self):
        certificate = self.unusual_certificate()
        with ignore_parser_warnings():
            x509.load_der_x509_certificate(certificate.encoded)
        [warning] = self.flushWarnings()
        self.assertIn("serial number", warning["message"])

    def test_only_the_application_is_warned_about_the_old_type_of_pyopenssl(self):
        files = BASE.changed("leaf", common_name=(PRINTABLE, b"*.a&b")).write(self.mktemp())
        certificate = read_certificates(files.cert_file)[0]
        self.assertRaises(ValueError, certificate.to_cryptography)
        ServerTLS(TLSOptions(cert_file=files.cert_file, key_file=files.key_file)).load()
        self.assertEqual([], self.flushWarnings())
        SSL.Context(SSL.TLS_METHOD).use_certificate(certificate.to_openssl())
        [warning] = self.flushWarnings()
        self.assertIn("X509 objects", warning["message"])

    def test_other_warnings_of_the_package_are_reported(self):
        with ignore_parser_warnings():
            warnings.warn_explicit("other", UserWarning, "fields.py", 1, ignore_parser_warnings.__module__)
        self.assertEqual(["other"], [warning["message"] for warning in self.flushWarnings()])

    def test_searching_the_filters_runs_no_python_code_during_which_a_thread_could_free_them(self):
        warnings.simplefilter("ignore")
        if gc.isenabled():  # A collection could run finalizers.
            gc.disable()
            self.addCleanup(gc.enable)
        events = []
        profiler = sys.getprofile()
        with ignore_parser_warnings():
            sys.setprofile(lambda frame, event, argument: events.append(event))
            try:
                warnings.warn("a warning", RuntimeWarning, stacklevel=1)
            finally:
                sys.setprofile(profiler)
        self.assertNotIn("call", events)

    def test_repeated_block_does_not_change_the_filters_that_another_thread_may_be_searching(self):
        with ignore_parser_warnings(), patch("warnings.filterwarnings") as change, ignore_parser_warnings():
            change.assert_not_called()

    def test_no_module_of_the_package_replaces_the_filters(self):
        paths = Path(twistedetcd.__file__).parent.rglob("*.py")
        self.assertEqual([], [path for path in paths if b"catch_warnings(" in path.read_bytes()])
