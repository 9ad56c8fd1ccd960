"""The ``address`` and ``peers`` options, which stand for the flags of a self-managing cluster."""

from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from urllib.parse import SplitResult, urlsplit

from twistedetcd.config.kinds import normalize_url
from twistedetcd.errors import ConfigError

DEFAULT_PEER_PORT = 2380
_DERIVED_OPTIONS = ("initial_cluster", "initial_cluster_state", "initial_advertise_peer_urls")


def expand_peers_option(options: Mapping[str, object]) -> dict[str, object]:
    """
    Replace ``address`` and ``peers`` with the options that follow from them.  Explicit options prevail.

    Raises:
        ConfigError: One of the two is missing or invalid, or is combined with an option that it replaces.
    """
    given = {name: value for name, value in options.items() if value is not None}
    address, peers = given.pop("address", None), given.pop("peers", None)
    if address is None and peers is None:
        return given
    texts = peers.split(",") if isinstance(peers, str) else peers if isinstance(peers, Iterable) else ()
    scheme = "https" if given.get("peer_cert_file") or given.get("peer_auto_tls") else "http"
    seeds = {_parse_address("peers", str(text), scheme) for text in texts if str(text).strip()}
    if not seeds or not str(address or "").strip():
        raise ConfigError(
            "address and peers must be given together: this member's HOST:PORT, and those of all seeds"
        )
    for name in _DERIVED_OPTIONS:
        if name in given:
            raise ConfigError(f"{name} follows from address and peers; remove it")
    local = _parse_address("address", str(address), scheme)
    client_url = f"{'https' if given.get('cert_file') or given.get('auto_tls') else 'http'}://127.0.0.1:0"
    listen_client_urls = given.get("listen_client_urls", client_url)
    if isinstance(listen_client_urls, Iterable) and not isinstance(listen_client_urls, str):
        given["listen_client_urls"] = listen_client_urls = list(listen_client_urls)  # it is used twice
    derived = {
        "name": local.netloc,
        "listen_peer_urls": _listen_url(local),
        "initial_advertise_peer_urls": local.geturl(),
        "initial_cluster": ",".join(f"{seed.netloc}={seed.geturl()}" for seed in sorted(seeds)),
        "initial_cluster_state": "auto",
        "listen_client_urls": listen_client_urls,
        "advertise_client_urls": listen_client_urls,
    }
    return derived | given


def _parse_address(option: str, text: str, scheme: str) -> SplitResult:
    """Parse ``HOST``, ``HOST:PORT`` or a URL."""
    text = text.strip().removesuffix("/")
    try:
        url = urlsplit(text if "://" in text else f"{scheme}://{text}")
        if url.port is None:
            url = url._replace(netloc=f"{url.netloc}:{DEFAULT_PEER_PORT}")
        if (
            url.scheme not in ("http", "https")
            or not url.hostname
            or not url.port
            or _is_wildcard(url.hostname)
        ):
            raise ValueError("other members must be able to dial it")
        return urlsplit(normalize_url(url.geturl()).lower())
    except ValueError as error:
        raise ConfigError(f"{option}: {text!r} is not a usable HOST:PORT: {error}") from error


def _is_wildcard(host: str) -> bool:
    return host in ("0.0.0.0", "::")


def _listen_url(url: SplitResult) -> str:
    """Return the URL to bind.  A hostname is not resolved, so it stands for every IPv4 interface."""
    try:
        if url.hostname != "localhost":
            ip_address(url.hostname or "")
    except ValueError:
        return f"{url.scheme}://0.0.0.0:{url.port}"
    return url.geturl()
