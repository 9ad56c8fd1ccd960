"""
TLS contexts, certificate loading and verification for both sides of a connection.

``chains`` lists the certificates that etcd accepts and we reject.  ``deviations`` lists those that etcd
rejects, such as one with an Ed448 key or a negative serial number.  We accept them, so that an upgrade locks
no client out.

A fast path, with the test that compares it with the general path:

- A socket read that is exactly one TLS record is decrypted with one call, and a write of one record goes
  directly to an idle socket (``tests/protocols/tls/test_one_record.py``).
"""

from twistedetcd.protocols.tls.contexts import (
    TLS_VERSIONS_BY_NAME,
    ClientTLS,
    ServerTLS,
    TLSFileError,
    describe_tls_failure,
)
from twistedetcd.protocols.tls_options import TLSOptions

__all__ = [
    "TLS_VERSIONS_BY_NAME",
    "ClientTLS",
    "ServerTLS",
    "TLSFileError",
    "TLSOptions",
    "describe_tls_failure",
]
