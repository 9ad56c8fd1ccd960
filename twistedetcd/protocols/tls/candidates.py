"""
Verification against each of several trusted CAs that have the same name.

Without key identifiers, OpenSSL picks one issuer by name and never tries another; Go tries them all.  Each
such CA therefore gets a trust store of its own, against which OpenSSL verifies the whole chain again.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from OpenSSL import SSL, crypto

from twistedetcd.protocols.tls.callbacks import set_trust_store_purpose
from twistedetcd.protocols.tls.certificates import add_to_context
from twistedetcd.protocols.tls.fields import Certificate, comparable_name


class CandidateCA(NamedTuple):
    """A store that trusts one CA, and the errors of a handshake's verification that it does not look for."""

    store: crypto.X509Store
    waived_codes: set[int]


def stores_for_same_name_cas(trusted: Sequence[Certificate], verifies_clients: bool) -> list[CandidateCA]:
    """Return trust stores, with and without OpenSSL's purpose check, for each CA that shares its name."""
    names = Counter(comparable_name(ca.subject) for ca in trusted)
    candidates = []
    for ca in trusted:
        if names[comparable_name(ca.subject)] > 1 and _meets_openssl_security_level(ca):
            if set_trust_store_purpose(store := _store_of(ca), verifies_clients):
                candidates.append(CandidateCA(store, set()))
            candidates.append(CandidateCA(_store_of(ca), {SSL.X509VerificationCodes.ERR_INVALID_PURPOSE}))
    return candidates


def _store_of(ca: Certificate) -> crypto.X509Store:
    store = crypto.X509Store()
    store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
    store.add_cert(ca.to_openssl())
    return store


def _meets_openssl_security_level(ca: Certificate) -> bool:
    """Return whether a CA meets the TLS security level, which a trust store alone does not enforce."""
    try:
        add_to_context(SSL.Context.use_certificate, SSL.Context(SSL.TLS_METHOD), ca)
    except SSL.Error:
        return False
    return True


def iter_verified_chains(
    candidates: Sequence[CandidateCA], chain: Sequence[crypto.X509]
) -> Iterator[tuple[list[crypto.X509], set[int]]]:
    """Yield each verified chain from ``chain[0]`` to a CA, and its waivers.  None of ``chain`` is trusted."""
    if not chain:
        return
    for store, waived_codes in candidates:
        try:
            yield crypto.X509StoreContext(store, chain[0], chain[1:]).get_verified_chain(), waived_codes
        except crypto.X509StoreContextError:
            continue
