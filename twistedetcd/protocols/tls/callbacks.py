"""
The functions that OpenSSL calls in a handshake, to judge a certificate and to choose a protocol.

pyOpenSSL has methods for both, which do not suffice.  Theirs need memory that is both written and executed.
systemd's ``MemoryDenyWriteExecute`` and SELinux's ``execmem`` forbid that, and `ctypes` does without it, by
libffi 3.4.  And whoever refuses a certificate by them has no say in which alert the other side gets: OpenSSL
derives that from the error in the store's context (``X509_STORE_CTX_set_error``).
"""

from __future__ import annotations

from collections.abc import Callable
from ctypes import CFUNCTYPE, POINTER, c_int, c_ubyte, c_uint, c_void_p, cast, string_at
from functools import cache
from typing import Any

from OpenSSL import SSL
from OpenSSL._util import ffi, lib
from OpenSSL.crypto import X509
from twisted.logger import Logger

Judge = Callable[[X509, int, int], int]
"""
Judges a certificate of the other side, given what OpenSSL has against it and its depth: 0 for its own, more
for those above.  What the result stands for is what there is against it then, in ``X509VerificationCodes``.
"""

_GOOD = SSL.X509VerificationCodes.OK
_log = Logger()

_Judged = CFUNCTYPE(c_int, c_int, c_void_p)
_Chosen = CFUNCTYPE(c_int, c_void_p, POINTER(c_void_p), POINTER(c_ubyte), c_void_p, c_uint, c_void_p)


def judge_by(connection: SSL.Connection, judge: Judge) -> object:
    """
    Demand a certificate of the other side, and have it judged.

    Args:
        connection: Has not begun its handshake.
        judge: Is called for each certificate, from the authority's down, until one is refused.

    Returns:
        What must live as long as the connection.
    """

    def judged(is_good: int, address: int) -> int:
        try:
            store = ffi.cast("X509_STORE_CTX *", address)
            shown = lib.X509_STORE_CTX_get_current_cert(store)
            lib.X509_up_ref(shown)
            found = _GOOD if is_good else lib.X509_STORE_CTX_get_error(store)
            depth = lib.X509_STORE_CTX_get_error_depth(store)
            found = judge(X509._from_raw_x509_ptr(shown), found, depth)
            lib.X509_STORE_CTX_set_error(store, found)
        except BaseException:  # which would not get through OpenSSL
            _log.failure("A certificate could not be judged, and is refused")
            return 0
        return int(found == _GOOD)

    function = _Judged(judged)
    mode = SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT
    lib.SSL_set_verify(connection._ssl, mode, _pointer(function, lib.SSL_set_verify, 2))
    return function


def choose_from(context: SSL.Context, ours: tuple[bytes, ...]) -> None:
    """
    Have a server choose a protocol by ALPN: the first of ours that the client offers, or none.

    Args:
        context: The server's.
        ours: The protocols that it speaks, in order of preference.
    """
    set_callback = lib.SSL_CTX_set_alpn_select_cb
    set_callback(context._context, _pointer(_chooser(ours), set_callback, 1), ffi.NULL)


def _pointer(function: Any, taker: Any, place: int) -> Any:
    """A function of `ctypes` as that argument of a function of OpenSSL."""
    return ffi.cast(ffi.typeof(taker).args[place], cast(function, c_void_p).value)


@cache  # for good: handshakes of a context that is not used any more may still be under way
def _chooser(ours: tuple[bytes, ...]) -> Any:
    def chosen(_: int, name: Any, length: Any, offered: int, size: int, __: int) -> int:
        places = _places(string_at(offered, size))
        for protocol in ours:
            if protocol in places:
                name[0], length[0] = offered + places[protocol], len(protocol)
                return int(lib.SSL_TLSEXT_ERR_OK)
        return int(lib.SSL_TLSEXT_ERR_NOACK)

    return _Chosen(chosen)


def _places(names: bytes) -> dict[bytes, int]:
    """Where each name begins in a list of names that have their length before them (RFC 7301, 3.1)."""
    places: dict[bytes, int] = {}
    at = 0
    while at < len(names):
        end = at + 1 + names[at]
        places.setdefault(names[at + 1 : end], at + 1)
        at = end
    return places
