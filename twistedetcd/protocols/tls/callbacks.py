"""
OpenSSL callbacks for certificate verification and ALPN; the only module that uses pyOpenSSL's private API.

pyOpenSSL's public callbacks need writable, executable memory, which systemd's ``MemoryDenyWriteExecute`` and
SELinux's ``execmem`` forbid; `ctypes` with libffi 3.4 does not.  They also cannot choose the alert that a
rejected peer receives.  If a private name is missing, the public callbacks run the same checks, but
cannot try several CAs of the same name.
"""

from collections.abc import Callable
from contextlib import suppress
from ctypes import CFUNCTYPE, POINTER, c_int, c_ubyte, c_uint, c_void_p, cast, string_at
from functools import cache
from typing import Any

from OpenSSL import SSL
from OpenSSL.crypto import X509, X509Store

from twistedetcd.util.logger import Logger

try:
    from OpenSSL._util import ffi, lib
except ImportError:
    ffi = lib = None

CertificateChainGetter = Callable[[], list[X509]]
"""Returns the unverified chain that OpenSSL built, peer first; it is empty if it is unavailable."""
CertificateVerifier = Callable[[X509, int, int, CertificateChainGetter], int]
"""Maps a certificate, its ``X509VerificationCodes`` result, its depth and its chain to the final result."""

_X509_VERIFY_OK = SSL.X509VerificationCodes.OK
_log = Logger()

_REQUIRE_PEER_CERT_MODE = SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT
_VerifyCallbackCType = CFUNCTYPE(c_int, c_int, c_void_p)
_ALPNSelectCallbackCType = CFUNCTYPE(
    c_int, c_void_p, POINTER(c_void_p), POINTER(c_ubyte), c_void_p, c_uint, c_void_p
)


def set_certificate_verifier(connection: SSL.Connection, verify: CertificateVerifier) -> object:
    """
    Require a peer certificate, and call ``verify`` on its chain from the CA down until one is rejected.

    Returns:
        An object that the caller must keep alive as long as the connection.
    """
    with suppress(AttributeError, TypeError):
        return _set_ctypes_verify_callback(connection, verify)
    connection.set_verify(
        _REQUIRE_PEER_CERT_MODE,
        lambda _, certificate, code, depth, ok: (
            verify(certificate, _X509_VERIFY_OK if ok else code, depth, list) == _X509_VERIFY_OK
        ),
    )
    return None


def _set_ctypes_verify_callback(connection: SSL.Connection, verify: CertificateVerifier) -> object:
    # Resolve every private name now: during the handshake it is too late to fall back.
    get_certificate, get_depth = lib.X509_STORE_CTX_get_current_cert, lib.X509_STORE_CTX_get_error_depth
    get_error, set_error = lib.X509_STORE_CTX_get_error, lib.X509_STORE_CTX_set_error
    retain, wrap = lib.X509_up_ref, X509._from_raw_x509_ptr
    get_chain, free = lib.X509_STORE_CTX_get1_chain, lib.sk_X509_free
    length, item, pop_error = lib.sk_X509_num, lib.sk_X509_value, lib.ERR_get_error

    def chain(store: Any) -> list[X509]:
        stack = get_chain(store)
        certificates = [wrap(item(stack, index)) for index in range(length(stack))]
        free(stack)  # the wrappers own the references
        return certificates

    def callback(ok: int, address: int) -> int:
        try:
            store = ffi.cast("X509_STORE_CTX *", address)
            certificate = get_certificate(store)
            retain(certificate)
            openssl_code = _X509_VERIFY_OK if ok else get_error(store)
            code = verify(wrap(certificate), openssl_code, get_depth(store), lambda: chain(store))
            while pop_error():  # left by a signature check against the wrong CA; it would fail the next read
                pass
            set_error(store, code)
        except BaseException:  # exceptions cannot propagate through OpenSSL
            _log.failure("certificate verification failed unexpectedly; rejecting the certificate")
            return 0
        return int(code == _X509_VERIFY_OK)

    function = _VerifyCallbackCType(callback)
    lib.SSL_set_verify(
        connection._ssl, _REQUIRE_PEER_CERT_MODE, _cast_function_pointer(function, lib.SSL_set_verify, 2)
    )
    return function


def set_trust_store_purpose(store: X509Store, verifies_clients: bool) -> bool:
    """Make a store check key usage as a TLS handshake does; return whether that is possible."""
    try:
        purpose = lib.X509_PURPOSE_SSL_CLIENT if verifies_clients else lib.X509_PURPOSE_SSL_SERVER
        return bool(lib.X509_STORE_set_purpose(store._store, purpose) == 1)
    except AttributeError, TypeError:
        return False


def set_alpn_preference(context: SSL.Context, preferred: tuple[bytes, ...]) -> None:
    """Make a server select by ALPN the first protocol of ``preferred`` that the client offers, if any."""
    try:
        set_callback = lib.SSL_CTX_set_alpn_select_cb
        set_callback(
            context._context,
            _cast_function_pointer(_build_alpn_callback(preferred), set_callback, 1),
            ffi.NULL,
        )
    except AttributeError, TypeError:
        context.set_alpn_select_callback(
            lambda _, offered: next(
                (protocol for protocol in preferred if protocol in offered), SSL.NO_OVERLAPPING_PROTOCOLS
            )
        )


def _cast_function_pointer(function: Any, setter: Any, index: int) -> Any:
    """Cast a `ctypes` function to the type of argument ``index`` of an OpenSSL function."""
    return ffi.cast(ffi.typeof(setter).args[index], cast(function, c_void_p).value)


@cache  # never freed: a replaced context may still have handshakes in flight
def _build_alpn_callback(preferred: tuple[bytes, ...]) -> Any:
    selected, no_match = int(lib.SSL_TLSEXT_ERR_OK), int(lib.SSL_TLSEXT_ERR_NOACK)

    def callback(_: int, name: Any, length: Any, offered: int, size: int, __: int) -> int:
        offsets = _alpn_protocol_offsets(string_at(offered, size))
        for protocol in preferred:
            if protocol in offsets:
                name[0], length[0] = offered + offsets[protocol], len(protocol)
                return selected
        return no_match

    return _ALPNSelectCallbackCType(callback)


def _alpn_protocol_offsets(names: bytes) -> dict[bytes, int]:
    """Return the offset of each name in a list of length-prefixed names (RFC 7301, 3.1)."""
    offsets: dict[bytes, int] = {}
    at = 0
    while at < len(names):
        end = at + 1 + names[at]
        offsets.setdefault(names[at + 1 : end], at + 1)
        at = end
    return offsets
