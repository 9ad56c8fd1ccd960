"""Loads the keys named by ``--auth-token``, and signs and verifies JSON Web Tokens with them."""

import json
import re
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_der_private_key, load_der_public_key
from jwt.algorithms import HMACAlgorithm, get_default_algorithms

from twistedetcd.config.tokens import SignedTokenOptions
from twistedetcd.errors import MemberError
from twistedetcd.protocols.tls.fields import Certificate

_PEM_BODY_PATTERN = re.compile(rb"-----BEGIN [^\n]*?-----(.*?)-----END ", re.DOTALL)
_PRIVATE_KEY_LOADERS = (partial(load_der_private_key, password=None),)
_PUBLIC_KEY_LOADERS = (load_der_public_key, lambda der: Certificate(der).public_key())
_KEY_TYPES_BY_ALGORITHM: dict[str, tuple[type, ...]] = {
    "RS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "PS": (rsa.RSAPrivateKey, rsa.RSAPublicKey),
    "ES": (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey),
    "Ed": (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey),
}


class _AnySecretHMAC(HMACAlgorithm):
    """
    HMAC that accepts any bytes as its secret, as etcd does.

    PyJWT rejects secrets that look like PEM, DER, SSH or JWK keys, to protect verifiers that accept both
    symmetric and asymmetric algorithms.  `JWTKeys` accepts exactly one algorithm.
    """

    def prepare_key(self, key: str | bytes) -> bytes:
        return key.encode() if isinstance(key, str) else key


class JWTKeys:
    """
    The keys of one signing algorithm.

    Args:
        method: The algorithm.  Tokens that name any other are rejected.
        signing: The private key or the secret; ``None`` if tokens are signed elsewhere.
        verifying: The public key or the secret.

    Attributes:
        can_sign: Whether there is a signing key.
    """

    def __init__(self, method: str, signing: Any, verifying: Any) -> None:
        self._signing_method = method
        self.can_sign = signing is not None
        # This creates new objects.  `jwt.get_algorithm_by_name` returns one that an application shares.
        algorithm = get_default_algorithms()[method]
        if isinstance(algorithm, HMACAlgorithm):
            algorithm = _AnySecretHMAC(algorithm.hash_alg)
        algorithm.prepare_key(verifying)  # raises if the key does not suit the algorithm
        # PyJWT warns of short keys, which etcd accepts.  `warnings.catch_warnings` cannot hide that, because
        # it is not thread-safe: it could leave an embedding application's warnings turned off.
        algorithm.check_key_length = lambda key: None  # type: ignore[method-assign]
        self._jws_codec = jwt.PyJWS(algorithms=[])
        self._jws_codec.register_algorithm(method, algorithm)
        self._verification_key = self._bind(verifying)
        self._signing_key = self._bind(signing) if self.can_sign else signing

    def _bind(self, key: Any) -> Any:
        # PyJWT 2.16 deprecates keys without an algorithm, but an application may pin an earlier version.
        if hasattr(jwt, "Key"):
            return jwt.Key.load(key, self._signing_method, jws=self._jws_codec)
        return key

    def sign(self, claims: Mapping[str, Any]) -> str:
        """Return a token with these claims."""
        payload = json.dumps(claims, separators=(",", ":")).encode()
        return self._jws_codec.encode(payload, self._signing_key, self._signing_method)

    def verify(self, token: str) -> dict[str, Any]:
        """
        Verify the signature of a token and return its claims, which the caller must validate.

        Raises:
            ValueError: The token is malformed or its signature is wrong.  The message does not quote it.
        """
        try:
            payload = self._jws_codec.decode(token, self._verification_key, [self._signing_method])
            claims = json.loads(payload)
        except (jwt.PyJWTError, ValueError, RecursionError) as error:
            raise ValueError(type(error).__name__) from error
        if not isinstance(claims, dict):
            raise ValueError("the JWT claims are not a JSON object")
        return claims


def read_jwt_keys(options: SignedTokenOptions) -> JWTKeys:
    """
    Read the keys and, if there is a signing key, sign and verify a trial token.

    Raises:
        MemberError: A key is missing, unreadable or unsuitable for the method; the message names its file.
    """
    method = options.method
    if method.startswith("HS"):
        signing = verifying = _read_hmac_secret(options)
    else:
        signing, verifying = _read_key_pair(options)
    try:
        keys = JWTKeys(method, signing, verifying)
        if keys.can_sign:
            keys.verify(keys.sign({}))
    except (jwt.PyJWTError, ValueError, TypeError) as error:
        path = options.private_key_file or options.public_key_file
        raise MemberError(f"--auth-token: the key in {path} is unsuitable for {method}: {error}") from error
    return keys


def _read_hmac_secret(options: SignedTokenOptions) -> bytes:
    if not options.private_key_file:
        raise MemberError(f"--auth-token: {options.method} needs priv-key, the file with its secret")
    secret = _read_key_file(options.private_key_file)
    if not secret:
        raise MemberError(f"--auth-token: the secret file {options.private_key_file} is empty")
    return secret


def _read_key_pair(options: SignedTokenOptions) -> tuple[Any, Any]:
    private, public = options.private_key_file, options.public_key_file
    if not private and not public:
        raise MemberError(f"--auth-token: {options.method} needs priv-key or pub-key")
    signing: Any = _read_pem_key(private, _PRIVATE_KEY_LOADERS, options.method) if private else None
    verifying = _read_pem_key(public, _PUBLIC_KEY_LOADERS, options.method) if public else signing.public_key()
    if signing is not None and signing.public_key() != verifying:
        raise MemberError(
            f"--auth-token: the keys in {private} and {public} do not belong together; "
            "use a matching key pair"
        )
    return signing, verifying


def _read_pem_key(path: str, loaders: Sequence[Callable[[bytes], Any]], method: str) -> Any:
    """Return the first key in a PEM file.  As in etcd, the labels of its blocks are ignored."""
    reason = "no PEM block found"
    for body in _PEM_BODY_PATTERN.findall(_read_key_file(path)):
        for load in loaders:
            try:
                key = load(b64decode(b"".join(line for line in body.splitlines() if b":" not in line)))
            except (ValueError, TypeError, UnsupportedAlgorithm) as error:
                reason = str(error)
                continue
            if not isinstance(key, _KEY_TYPES_BY_ALGORITHM[method[:2]]):
                raise MemberError(f"--auth-token: the key in {path} is unsuitable for {method}")
            return key
    raise MemberError(f"--auth-token: {path} contains no usable PEM key: {reason}")


def _read_key_file(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError as error:
        raise MemberError(f"--auth-token: {error}") from error
