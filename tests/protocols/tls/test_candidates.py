"""Trusted CAs of the same name, and certificates without key identifiers."""

from datetime import UTC, datetime, timedelta
from itertools import permutations
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import CLIENT_ONLY, SERVER_ONLY, Authority
from tests.protocols.tls.handshake import TLSHarness
from tests.tiers import extended
from twistedetcd.protocols.tls import ClientTLS, ServerTLS, TLSOptions, callbacks, contexts

HOSTS = ["localhost"]


def reissue(ca, signer=None, is_ca=True, days=30, path_length=None, extension=None):
    """Replace a CA's certificate with one that has other constraints."""
    signer, now = signer or ca, datetime.now(UTC)
    builder = (
        x509.CertificateBuilder(signer._name, ca._name, ca._key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(days=100))
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(is_ca, path_length), True)
    )
    if extension is not None:
        builder = builder.add_extension(extension, True)
    ca.certificate = builder.sign(signer._key, SHA256())
    Path(ca.ca_file).write_bytes(ca.certificate.public_bytes(Encoding.PEM))


@extended
class SameNameTests(SynchronousTestCase):
    """Each case runs in both directions, with both TLS versions and both orders of the CA file."""

    def setUp(self):
        self.old, self.new = self.authority("ca"), self.authority("ca")
        self.own = self.old.issue("own", HOSTS)

    def authority(self, name, parent=None):
        """With key identifiers, OpenSSL would find the right CA by itself."""
        return Authority(self.mktemp(), name, parent, has_key_ids=False)

    def outcomes(self, pair, roles=("client", "server"), **rules):
        """Return whether data is exchanged with a peer that presents ``pair``, for all combinations."""
        found, trusted = set(), Path(self.mktemp())
        for order in permutations((self.old, self.new)):
            trusted.write_text("".join(Path(ca.ca_file).read_text() for ca in order))
            ours = TLSOptions(
                cert_file=self.own[0], key_file=self.own[1], trusted_ca_file=str(trusted), **rules
            )
            for version in ("TLS1.2", "TLS1.3"):
                theirs = TLSOptions(
                    cert_file=pair[0], key_file=pair[1], skip_verify=True, max_version=version
                )
                for role in roles:
                    server, client = (ours, theirs) if role == "client" else (theirs, ours)
                    harness = TLSHarness(ServerTLS(server))
                    sides = harness.connect_client(ClientTLS(client))
                    for side in sides:
                        side.transport.write(b"x")
                    harness.flush()
                    found |= {side.received == b"x" for side in sides}
        return found

    def assert_rejected(self, pair, **more):
        self.assertEqual({False}, self.outcomes(pair, **more))

    def test_certificate_from_either_same_named_ca_is_accepted(self):
        """It may be issued directly or through an intermediate."""
        for ca in (self.old, self.new, self.authority("middle", self.new)):
            self.assertEqual({True}, self.outcomes(ca.issue("a", HOSTS)))

    def test_expired_ca_does_not_affect_its_same_named_successor(self):
        reissue(self.old, days=-1)
        self.assertEqual({True}, self.outcomes(self.new.issue("a", HOSTS)))

    def test_certificate_is_accepted_only_in_the_role_its_key_usage_allows(self):
        for usages, allowed, other in ((CLIENT_ONLY, "client", "server"), (SERVER_ONLY, "server", "client")):
            pair = self.new.issue("a", HOSTS, usages=usages)
            self.assertEqual({True}, self.outcomes(pair, [allowed]))
            self.assert_rejected(pair, roles=[other])

    def test_issuer_that_is_invalid_or_violates_constraints_is_rejected(self):
        middle = self.authority("middle", self.new)
        for issuer in (middle, self.new):
            for defect in (
                {"is_ca": False},
                {"days": -1},
                {"extension": x509.KeyUsage(True, *[False] * 8)},
                {"extension": x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CODE_SIGNING])},
                {"extension": x509.NameConstraints([x509.DNSName("other.test")], None)},
            ):
                reissue(issuer, self.new, **defect)
                self.assert_rejected(issuer.issue("a", HOSTS))

    def test_path_length_limit_of_the_issuing_ca_applies(self):
        reissue(self.new, path_length=0)
        self.assert_rejected(self.authority("middle", self.new).issue("a", HOSTS))

    def test_ca_or_intermediate_with_a_weak_key_is_rejected(self):
        for issuer in (self.authority("middle", self.new), self.new):
            issuer._key = rsa.generate_private_key(65537, 1024)
            reissue(issuer, self.new)
            pair = issuer.issue("a", HOSTS)
            self.patch(contexts, "_new_ssl_context", lenient_presenter)
            self.assert_rejected(pair)

    def test_expired_and_not_yet_valid_certificates_are_rejected(self):
        self.assert_rejected(self.new.issue("a", HOSTS, days=-1))
        self.assert_rejected(self.new.issue("a", HOSTS, begins_in_days=1))

    def test_revocation_by_another_issuer_applies_only_to_presented_certificates(self):
        middle = self.authority("middle", self.new)
        pair = middle.issue("a", HOSTS)
        for path in (pair[0], middle.ca_file, self.new.ca_file, self.old.ca_file):
            lists = Authority(self.mktemp())
            lists.revoke(path)
            self.assertEqual(
                {path in (self.old.ca_file, self.new.ca_file)},
                self.outcomes(pair, ["client"], crl_file=lists.crl_file()),
            )

    def test_hostname_and_allowed_names_are_enforced_when_two_cas_share_a_name(self):
        self.assert_rejected(self.new.issue("a", ["other.test"]), roles=["server"])
        self.assert_rejected(self.new.issue("a", HOSTS), allowed_cns=("b",))
        self.assert_rejected(self.new.issue("a", HOSTS), allowed_hostnames=("other.test",))

    def test_untrusted_ca_with_the_same_name_is_rejected(self):
        """It does not matter which certificates accompany the peer's."""
        third = self.authority("ca")
        for extra in ([], [third.ca_file], [self.new.ca_file], [self.own[0], third.ca_file]):
            pair = third.issue("a", HOSTS)
            Path(pair[0]).write_text("".join(Path(path).read_text() for path in (pair[0], *extra)))
            self.assert_rejected(pair)

    def test_certificate_named_like_its_issuer_is_rejected(self):
        """OpenSSL takes such a certificate for self-signed, which is a documented difference from etcd."""
        self.assert_rejected(self.new.issue("a", HOSTS, cn="ca"))

    def test_only_one_ca_is_tried_without_the_private_pyopenssl_api(self):
        self.patch(callbacks, "lib", None)
        self.assertEqual({True, False}, self.outcomes(self.new.issue("a", HOSTS)))


def lenient_presenter(method, options, create=contexts._new_ssl_context):
    """Create a context that lets the presenting side send weak certificates."""
    context = create(method, options)
    if options.skip_verify:
        context.set_cipher_list(b"DEFAULT:@SECLEVEL=0")
    return context
