"""What an operator learns when boto3 cannot connect to a local store."""

import os
import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer
from io import BytesIO
from threading import Thread
from unittest.mock import patch

from botocore.retries.standard import ExponentialBackoff
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.tiers import extended
from twistedetcd.backup.s3 import S3Target

SECRET = "dummy-secret"
ADVICE = "put it in a file that AWS_CA_BUNDLE names"
POLL_SECONDS = 0.01


class EmptyBucket(BaseHTTPRequestHandler):
    def handle(self):
        """Respond to whatever arrives first, which may be a TLS handshake."""
        if not self.request.recv(65536):
            return  # The client has refused the certificate.
        body = b"<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


@extended
class ConnectionFailureTests(SynchronousTestCase):
    def setUp(self):
        self.ca = Authority(self.mktemp())
        environment = {
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "BOTO_CONFIG": os.devnull,
        }
        self.enterContext(patch.dict(os.environ, environment, clear=True))
        self.patch(ExponentialBackoff, "delay_amount", lambda *_: 0)
        self.target = S3Target("bucket", "")

    def start_store(self, certificate_files=None):
        server = self.enterContext(HTTPServer(("127.0.0.1", 0), EmptyBucket))
        if certificate_files:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate_files)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = Thread(target=server.serve_forever, args=[POLL_SECONDS])
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(server.shutdown)
        os.environ["AWS_ENDPOINT_URL"] = f"https://user:{SECRET}@127.0.0.1:{server.server_port}"

    def get_error(self):
        """Return the error that listing, reading and writing have in common."""
        errors = [
            self.assertRaises(OSError, list, self.target.names("")),
            self.assertRaises(OSError, list, self.target.read("a")),
            self.assertRaises(OSError, self.target.write, "a", BytesIO()),
        ]
        self.assertNotIn(SECRET, str(errors))
        [text] = {error.strerror for error in errors}
        return text

    def test_untrusted_ca_names_the_variable_that_makes_it_trusted(self):
        self.start_store(self.ca.issue("store", ["127.0.0.1"]))
        self.assertRegex(self.get_error(), f"unable to get local issuer certificate; .*{ADVICE}")
        os.environ["AWS_CA_BUNDLE"] = self.ca.ca_file
        self.assertEqual([], list(self.target.names("")))

    def test_certificate_of_a_trusted_ca_is_refused_with_openssls_reason_alone(self):
        os.environ["AWS_CA_BUNDLE"] = self.ca.ca_file
        for host, days, reason in ("127.0.0.1", -1, "has expired"), ("store.invalid", 1, "mismatch"):
            self.start_store(self.ca.issue("store", [host], days))
            text = self.get_error()
            self.assertIn(reason, text)
            self.assertNotIn(ADVICE, text)

    def test_store_without_tls_gives_openssls_reason(self):
        self.start_store()
        self.assertRegex(self.get_error(), r"SSLError: \[SSL")

    def test_missing_ca_file_is_reported(self):
        self.start_store(self.ca.issue("store", ["127.0.0.1"]))
        os.environ["AWS_CA_BUNDLE"] = self.mktemp()
        self.assertIn("AWS_CA_BUNDLE: No such file", self.get_error())

    def test_endpoint_without_a_scheme_is_explained_but_not_quoted(self):
        for endpoint in "localhost:1", f"user:{SECRET}@127.0.0.1:1":
            os.environ["AWS_ENDPOINT_URL"] = endpoint
            self.assertIn("must be a URL that begins with https://", self.get_error())

    def test_endpoint_with_an_underscore_in_its_host_is_explained(self):
        """Docker Compose allows such names, but boto3 refuses them before it connects."""
        os.environ["AWS_ENDPOINT_URL"] = "http://my_store.invalid:1"
        self.assertIn("underscore", self.get_error())
