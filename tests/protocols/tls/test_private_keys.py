"""A private key is read by its content, whichever format its PEM label names."""

import re
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from twistedetcd.protocols.tls.certificates import TLSFileError, read_key

FORMATS = (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL)


def relabel(pem, kind):
    return re.sub(rb"(BEGIN|END) [A-Z ]*PRIVATE", rb"\1 " + kind + b"PRIVATE", pem)


class PrivateKeyTests(SynchronousTestCase):
    def setUp(self):
        self.path = Path(self.mktemp())
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.pem = self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    def read(self, pem):
        self.path.write_bytes(pem)
        return read_key(str(self.path)).public_key()

    def test_every_format_is_read_under_every_label(self):
        cases = [(key, form) for key in (self.key, rsa.generate_private_key(65537, 1024)) for form in FORMATS]
        for key, form in (*cases, (ed25519.Ed25519PrivateKey.generate(), PrivateFormat.PKCS8)):
            pem = key.private_bytes(Encoding.PEM, form, NoEncryption())
            for kind in (b"", b"RSA ", b"EC ", b"ECDSA P-256 ", b"Ed25519 ", b"ENCRYPTED "):
                self.assertEqual(key.public_key(), self.read(relabel(pem, kind)), (form, kind))

    def test_relabelled_key_is_found_between_certificates_with_crlf_line_endings(self):
        certificate = Authority(self.mktemp()).certificate.public_bytes(Encoding.PEM)
        pem = certificate + relabel(self.pem, b"ECDSA ") + certificate
        self.assertEqual(self.key.public_key(), self.read(pem.replace(b"\n", b"\r\n")))

    def test_encrypted_key_is_reported_as_encrypted(self):
        for form in FORMATS:
            pem = self.key.private_bytes(Encoding.PEM, form, BestAvailableEncryption(b"secret"))
            for data in (pem, relabel(pem, b"RSA ")):
                self.assertIn("key is encrypted", str(self.assertRaises(TLSFileError, self.read, data)))

    def test_damaged_key_is_reported_with_the_reason_of_the_pem_parser(self):
        begin, first, *rest = self.pem.splitlines(keepends=True)
        for lines in (
            [begin, first],
            [begin, *rest],
            [begin, first[1:], *rest],
            [begin, b"!", first, *rest],
        ):
            damaged = b"".join(lines)
            cause = self.assertRaises(ValueError, load_pem_private_key, damaged, None)
            error = self.assertRaises(TLSFileError, self.read, damaged)
            self.assertIn(" ".join(str(cause).split()), str(error))
