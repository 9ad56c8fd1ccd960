"""
A mapping from the Go cipher suite names that etcd accepts to OpenSSL names.

Suites that OpenSSL disables by default, such as RC4 and 3DES, are deliberately absent.
"""

from types import MappingProxyType

_OPENSSL_PREFIX_BY_KEY_EXCHANGE = {"ECDHE_ECDSA": "ECDHE-ECDSA-", "ECDHE_RSA": "ECDHE-RSA-", "RSA": ""}
_OPENSSL_NAME_BY_CIPHER = {
    "AES_128_CBC_SHA": "AES128-SHA",
    "AES_256_CBC_SHA": "AES256-SHA",
    "AES_128_CBC_SHA256": "AES128-SHA256",
    "AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "AES_256_GCM_SHA384": "AES256-GCM-SHA384",
}

CIPHER_SUITES = MappingProxyType(
    {
        f"TLS_{key_exchange}_WITH_{cipher}": f"{openssl_prefix}{name}"
        for key_exchange, openssl_prefix in _OPENSSL_PREFIX_BY_KEY_EXCHANGE.items()
        for cipher, name in _OPENSSL_NAME_BY_CIPHER.items()
    }
    # Go also accepts legacy names without the hash suffix.
    | {
        f"TLS_{key_exchange}_WITH_CHACHA20_POLY1305{hash_suffix}": (
            f"{_OPENSSL_PREFIX_BY_KEY_EXCHANGE[key_exchange]}CHACHA20-POLY1305"
        )
        for key_exchange in ("ECDHE_ECDSA", "ECDHE_RSA")
        for hash_suffix in ("", "_SHA256")
    }
    # TLS 1.3 suites are accepted, but are not configurable.
    | dict.fromkeys(("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"), "")
)
"""The OpenSSL name of each suite; empty for TLS 1.3 suites, which are not configurable."""
