"""
Verification against each of several trusted CAs that have the same name.

Without key identifiers, OpenSSL picks one issuer by name and never tries another; Go tries them all.  Each
such CA therefore gets a trust store of its own, against which OpenSSL verifies the whole chain again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from cryptography import x509
from OpenSSL import SSL, crypto

from twistedetcd.protocols.tls.callbacks import set_trust_store_purpose


def stores_for_same_name_cas(
    trusted: Sequence[x509.Certificate], verifies_clients: bool
) -> list[crypto.X509Store]:
    """Return a trust store for each CA that shares its name with another."""
    names = Counter(ca.subject for ca in trusted)
    stores = []
    for ca in trusted:
        if names[ca.subject] > 1 and _meets_openssl_security_level(ca):
            store = crypto.X509Store()
            store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
            store.add_cert(crypto.X509.from_cryptography(ca))
            if set_trust_store_purpose(store, verifies_clients):  # key usage would otherwise go unchecked
                stores.append(store)
    return stores


def _meets_openssl_security_level(ca: x509.Certificate) -> bool:
    """Return whether a CA meets the TLS security level, which a trust store alone does not enforce."""
    try:
        SSL.Context(SSL.TLS_METHOD).use_certificate(ca)
    except SSL.Error:
        return False
    return True


def iter_verified_chains(
    stores: Sequence[crypto.X509Store], chain: Sequence[crypto.X509]
) -> Iterator[list[crypto.X509]]:
    """Yield each fully verified chain from ``chain[0]`` to a store's CA.  None of ``chain`` is trusted."""
    if not chain:
        return
    for store in stores:
        try:
            yield crypto.X509StoreContext(store, chain[0], chain[1:]).get_verified_chain()
        except crypto.X509StoreContextError:
            continue
