"""
The record of verdicts, and handshakes in memory that produce ours.

A verdict has the letter of each role in which a chain is accepted; `HEADER` lists them.  As a program, this
module prints the verdicts of the ``twistedetcd`` on the path, so it uses only names that release 0.5.0 has.
"""

import json
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import cryptography
from cryptography.x509 import InvalidVersion
from OpenSSL import SSL
from twisted.internet.defer import Deferred

from tests.protocols.tls.comparison.cases import DIRECT, all_cases
from twistedetcd.protocols.tls import ClientTLS, ServerTLS, TLSFileError, TLSOptions
from twistedetcd.protocols.tls.addresses import find_address_mismatch
from twistedetcd.protocols.tls.certificates import read_certificates

RECORD = Path(__file__).with_name("verdicts.txt")
ROLES = "CPcp"
HEADER = """\
# Recorded by tests/interop/protocols/test_certificate_record.py from {version}.
# The columns are etcd's verdict, that of twistedetcd 0.5.0, and the case. A letter means accepted:
#   C  by the client port, over TLS 1.3     c  by a client that dials 127.0.0.1, over TLS 1.3
#   P  by the peer port, over TLS 1.2       p  by a member that dials the peer localhost, over TLS 1.3
"""
LIBRARIES = f"# cryptography {cryptography.__version__}, OpenSSL {SSL.OPENSSL_VERSION_NUMBER:#x}\n"


def has_recorded_libraries():
    """Return whether the verdicts of release 0.5.0 were recorded with the installed libraries."""
    return LIBRARIES in RECORD.read_text()


def read_record():
    """Return etcd's verdict and that of release 0.5.0 by the name of the case."""
    rows = (line.split(maxsplit=2) for line in RECORD.read_text().splitlines() if not line.startswith("#"))
    return {title: (etcd, released) for etcd, released, title in rows}


def format_verdict(accepts):
    return "".join(role if accepts(role) else "-" for role in ROLES)


def presenting_context(files, role):
    """Return a context that presents a chain as it is, however weak, and verifies nothing."""
    context = SSL.Context(SSL.TLS_METHOD)
    context.set_cipher_list(b"DEFAULT:@SECLEVEL=0")
    context.set_max_proto_version(SSL.TLS1_2_VERSION if role == "P" else SSL.TLS1_3_VERSION)
    context.use_certificate_chain_file(files.cert_file)
    context.use_privatekey_file(files.key_file)
    return context


def shake_hands(server, client):
    """Return whether a handshake in memory succeeds on both sides."""
    server.set_accept_state()
    client.set_connect_state()
    try:
        for side, other in ((client, server), (server, client)) * 2:
            with suppress(SSL.WantReadError):
                side.do_handshake()
            with suppress(SSL.WantReadError):
                other.bio_write(side.bio_read(2**17))
        client.do_handshake()
        server.do_handshake()
    except SSL.Error:
        return False
    return True


class Loopback:
    """A resolver that knows only ``localhost``."""

    async def reverse_lookup(self, address):
        return ["localhost"]

    async def forward_lookup(self, name):
        return []


def we_accept(files, own, role):
    """Return whether we accept a chain in one role.  As a server, we present the certificate of ``own``."""
    try:
        peer = SSL.Connection(presenting_context(files, role))
    except SSL.Error:
        if has_recorded_libraries():
            raise
        return False  # this OpenSSL cannot load the chain, so it could not verify it either
    try:
        if role.islower():
            creator = ClientTLS(TLSOptions(trusted_ca_file=files.ca_file)).creator(
                "localhost" if role == "p" else "127.0.0.1"
            )
            return shake_hands(peer, creator.clientConnectionForTLS(None))
        options = TLSOptions(cert_file=own.cert_file, key_file=own.key_file, trusted_ca_file=files.ca_file)
        is_accepted = shake_hands(ServerTLS(options).serverConnectionForTLS(None), peer)
    except TLSFileError:
        return False
    if is_accepted and role == "P":
        checking = find_address_mismatch(read_certificates(files.cert_file)[0], "127.0.0.1", Loopback())
        return not Deferred.fromCoroutine(checking).result
    return is_accepted


def main(directory):
    own, verdicts = DIRECT.write(directory, "own"), {}
    for title, case in all_cases().items():
        try:
            verdicts[title] = format_verdict(partial(we_accept, case.write(directory), own))
        except ValueError, InvalidVersion:  # release 0.5.0 crashes on such a CA file
            verdicts[title] = "----"
    json.dump(verdicts, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
