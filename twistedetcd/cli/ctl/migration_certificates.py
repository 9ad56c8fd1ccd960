"""
The part of ``check migration`` that finds certificates which twistedetcd would reject.

Each verdict comes from a real handshake, so the rules are exactly a member's.  The members' CA files are not
visible, and ``--cacert`` stands in for them.  A chain from another CA is verified as far as it is presented.
"""

import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from tempfile import NamedTemporaryFile
from typing import Any
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from OpenSSL import SSL, crypto

from twistedetcd.protocols.tls import ClientTLS, ServerTLS, TLSFileError, TLSOptions
from twistedetcd.protocols.tls.blocking import BlockingTLSSocket
from twistedetcd.protocols.tls.certificates import read_certificates
from twistedetcd.protocols.tls.chains import CertificateRules
from twistedetcd.protocols.tls.fields import Certificate, comparable_name, ignore_parser_warnings
from twistedetcd.protocols.tls.verification import VerifyingConnection


class CertificateSurvey:
    """
    Verifies certificates, and collects the outcomes as lines for the user.  The methods block.

    Args:
        settings: The values of the global flags.
    """

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self._settings = settings
        self.accepted: list[str] = []
        self.problems: list[str] = []
        self.warnings = [
            "not checked: the members' CA files, any --peer-client-cert-file, and the certificates of other "
            "clients. To check one, run this command with it as --cert and --key"
        ]

    def check_own_certificate(self) -> None:
        """Verify ``--cert``, if it is set, as a member verifies a client."""
        if path := self._settings["cert"]:
            try:
                self._check(f"the client certificate {path}", read_certificates(path), self._verify_own)
            except TLSFileError as error:
                self.problems.append(str(error))

    def check_url(self, member_name: str, url: str, is_peer: bool) -> None:
        """Verify the certificate that a member presents at a TLS URL."""
        what = f"the {'peer' if is_peer else 'server'} certificate of member {member_name} at {url}"
        try:
            presented = self._dial(url).get_peer_cert_chain() or ()
            chain = [Certificate.from_openssl(certificate) for certificate in presented]
            if is_peer and _is_issued_by(chain[0], chain[0]) and not self._has_known_ca(chain):
                self.warnings.append(f"not checked: {what}: it is self-signed, as with --peer-auto-tls")
            else:
                self._check(what, chain, partial(self._verify_server, url))
        except _HandshakeError as error:
            self.problems.append(f"twistedetcd cannot complete a handshake with {what}: {error}")
        except OSError as error:
            self.warnings.append(f"not checked: {what}: {error}")
        except (ValueError, TLSFileError) as error:
            self.problems.append(f"{what} cannot be verified: {error}")

    def _has_known_ca(self, chain: Sequence[Certificate]) -> bool:
        trusted = read_certificates(path) if (path := self._settings["cacert"]) else []
        return any(
            certificate.encoded == ca.encoded or _is_issued_by(certificate, ca)
            for certificate in chain
            for ca in trusted
        )

    def _check(self, what: str, chain: Sequence[Certificate], verify: Callable[[str], str]) -> None:
        """Record the outcome of ``verify``, which maps a CA file to the reason for a rejection."""
        if has_known_ca := self._has_known_ca(chain):
            rejection = verify(self._settings["cacert"])
        else:
            with NamedTemporaryFile(buffering=0) as file:
                file.write(crypto.dump_certificate(crypto.FILETYPE_PEM, _top_of(chain).to_openssl()))
                rejection = verify(file.name)
        if rejection:
            self.problems.append(f"twistedetcd would reject {what}: {rejection}; reissue it")
        elif has_known_ca:
            self.accepted.append(f"Verified {what}")
        else:
            self.warnings.append(f"not checked: the CA of {what}: add it to a copy of the --cacert file")

    def _verify_server(self, url: str, ca_file: str) -> str:
        return self._dial(url, ca_file).certificate_rejection

    def _dial(self, url: str, ca_file: str = "") -> VerifyingConnection:
        """Run a handshake at least until the server's chain has arrived, and verify it if a CA is given."""
        parts = urlsplit(url)
        if parts.scheme != "https":
            raise OSError("a Unix socket belongs to the member's host")
        tls = ClientTLS(TLSOptions(trusted_ca_file=ca_file, skip_verify=True))
        connection = tls.new_connection(parts.hostname or "")
        if ca_file:  # The host is not checked: whatever matches for etcd matches for us.
            connection.require_certificate(
                CertificateRules(), tls.context_cache.current().same_name_ca_stores
            )
        with socket.create_connection(
            (parts.hostname, parts.port or 443), self._settings["dial-timeout"] or None
        ) as plain:
            try:
                BlockingTLSSocket(plain, connection).handshake()
            except OSError as error:
                if not connection.refusal_reason:
                    raise
                # In TLS 1.2, a member ends the handshake afterwards, because we present no certificate.
                is_refused_late = (
                    connection.refusal_reason.startswith("remote error") and connection.get_peer_cert_chain()
                )
                if not (is_refused_late or connection.certificate_rejection):
                    raise _HandshakeError(error) from error
        return connection

    def _verify_own(self, ca_file: str) -> str:
        options = TLSOptions(
            cert_file=self._settings["cert"],
            key_file=self._settings["key"],
            trusted_ca_file=ca_file,
            skip_verify=True,
        )
        server, client = ServerTLS(options).new_connection(), ClientTLS(options).new_connection("")
        server.set_accept_state()
        client.set_connect_state()
        for side, other in ((client, server), (server, client)) * 3:  # the most round trips of a handshake
            with suppress(SSL.Error):  # it needs more input, or has recorded its ``refusal_reason``
                side.do_handshake()
            with suppress(SSL.WantReadError):
                other.bio_write(side.bio_read(2**16))
        return "" if server.handshake_completed else server.refusal_reason or "the handshake failed"


class _HandshakeError(Exception):
    """A member is reachable, but the handshake fails although we have not rejected its chain."""


def _top_of(chain: Sequence[Certificate]) -> Certificate:
    """Follow the issuers of the first certificate as far as they are presented."""
    top, *rest = chain
    while issuer := next((certificate for certificate in rest if _is_issued_by(top, certificate)), None):
        rest.remove(top := issuer)
    return top


def _is_issued_by(certificate: Certificate, ca: Certificate) -> bool:
    """Check the signature too, because the CAs for clients and for peers often have the same name."""
    if comparable_name(certificate.issuer) != comparable_name(ca.subject):
        return False
    try:
        with ignore_parser_warnings():
            issued, issuer = certificate.to_cryptography(), ca.to_cryptography()
    except ValueError:
        return True  # only the name is known, so let the handshake decide
    try:
        issued.verify_directly_issued_by(issuer)
    except InvalidSignature, ValueError, TypeError, UnsupportedAlgorithm:
        return False
    return True
