"""Certificate revocation lists (CRLs).  As in etcd, their signatures and dates are not checked."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence

from cryptography import x509

from twistedetcd.protocols.tls import der
from twistedetcd.protocols.tls.fields import Certificate, comparable_name

_PEM_HEADER = b"-----BEGIN X509 CRL-----"


class RevocationLists:
    """The serial numbers that some CRLs revoke."""

    def __init__(self, lists: Iterable[x509.CertificateRevocationList] = ()) -> None:
        self._serials_by_issuer: dict[Hashable, set[int]] = defaultdict(set)
        for revocation_list in lists:
            # ``revocation_list.issuer`` fails for Latin-1.
            fields = der.read(revocation_list.tbs_certlist_bytes).children()
            _, issuer, *_ = (field for field in fields if field.tag == der.SEQUENCE)
            self._serials_by_issuer[comparable_name(issuer)].update(
                entry.serial_number for entry in revocation_list
            )

    @classmethod
    def parse(cls, data: bytes) -> RevocationLists:
        """Read any number of lists in PEM, or one in DER; raise `ValueError` if there is none."""
        if b"-----BEGIN " not in data:
            return cls([x509.load_der_x509_crl(data)])
        _, *found = data.split(_PEM_HEADER)
        if not found:
            raise ValueError("no X509 CRL block found")
        return cls(x509.load_pem_x509_crl(_PEM_HEADER + rest) for rest in found)

    def revokes_presented(self, certificate: Certificate) -> bool:
        """Return whether any list has the serial number of a certificate that a peer sent, as etcd does."""
        return any(certificate.serial_number in serials for serials in self._serials_by_issuer.values())

    def is_revoked_by_issuer(self, certificate: Certificate) -> bool:
        """
        Return whether a list of the certificate's own issuer has its serial number.

        The issuer is identified by its name (RFC 5280, 4.1.2.2).  A CA with a new key can therefore still
        revoke the certificates of its old key.
        """
        if not self.revokes_presented(certificate):
            return False  # the usual case, in which the issuer's name need not be parsed
        serials = self._serials_by_issuer.get(comparable_name(certificate.issuer), ())
        return certificate.serial_number in serials

    def find_revoked(self, chain: Sequence[Certificate]) -> Certificate | None:
        """Return the first certificate of a verified chain that its own issuer has revoked, if any."""
        for certificate in (chain[0], *chain[1:-1]):
            if self.is_revoked_by_issuer(certificate):
                return certificate
        return chain[-1] if self.revokes_trusted(chain[-1]) else None

    def revokes_trusted(self, ca: Certificate) -> bool:
        """
        Return whether a list of its own issuer revokes a certificate of the CA file.

        Each CA numbers its certificates by itself, so its first client often shares its serial number.  For
        the same reason, a root's number in the root's own list means a client.
        """
        return not ca.is_self_issued and self.is_revoked_by_issuer(ca)
