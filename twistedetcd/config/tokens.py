"""Parsing of ``--auth-token``: the token type and the JWT signing options."""

from dataclasses import dataclass

from twistedetcd.config.kinds import parse_duration

JWT_SIGNING_METHODS = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "EdDSA", "HS256", "HS384", "HS512"),
)
_JWT_OPTIONS = ("sign-method", "priv-key", "pub-key", "ttl")
_DEFAULT_JWT_TTL = "5m"


@dataclass(frozen=True, slots=True)
class SignedTokenOptions:
    """
    Signing options for JSON Web Tokens.  Each path names a PEM file or is empty.

    Attributes:
        method: The signing algorithm, one of `JWT_SIGNING_METHODS`.
        private_key_file: The signing key.  For ``HS*`` algorithms, the file's raw bytes are the secret.
        public_key_file: The verification key.  Without a private key, tokens must be issued externally.
        ttl_seconds: The lifetime of a token.
    """

    method: str
    private_key_file: str
    public_key_file: str
    ttl_seconds: float


def parse_auth_token(text: str) -> SignedTokenOptions | None:
    """
    Parse ``--auth-token``, and return the JWT options, or ``None`` for simple tokens.

    Raises:
        ValueError: The token type is unknown, or an option is unknown, missing or invalid.
    """
    kind, *pairs = [part.strip() for part in text.split(",")]
    if kind.lower() == "simple":
        return None
    if kind.lower() != "jwt":
        raise ValueError(f"the token type must be simple, or begin with jwt, not {kind!r}")
    options = dict.fromkeys(_JWT_OPTIONS, "")
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if name not in _JWT_OPTIONS:
            raise ValueError(f"unknown JWT option {name!r}; available: {', '.join(_JWT_OPTIONS)}")
        if not equals or options[name]:
            raise ValueError(f"the jwt token type needs one value for {name}")
        options[name] = value
    method = next(
        (known for known in JWT_SIGNING_METHODS if known.lower() == options["sign-method"].lower()), None
    )
    if method is None:
        raise ValueError(f"the jwt token type needs a sign-method, one of {', '.join(JWT_SIGNING_METHODS)}")
    ttl = parse_duration(options["ttl"] or _DEFAULT_JWT_TTL)
    if ttl <= 0:
        raise ValueError("the jwt token type needs a ttl above zero")
    return SignedTokenOptions(method, options["priv-key"], options["pub-key"], ttl / 10**9)
