"""
What a member uses of the built-in plugins beyond their contracts in `twistedetcd.interfaces`.

These protocols are internal.  A built-in plugin inherits those that it offers, so that mypy sees a rename.
A member also works without them, and finds them by `has_feature`.  So a plugin that wraps a built-in plugin
keeps a feature if it forwards the attribute, and otherwise loses what the protocol's docstring says.
"""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from functools import cache
from inspect import get_annotations
from typing import TYPE_CHECKING, TypeGuard

if TYPE_CHECKING:
    from typing import Protocol

    from twisted.internet.interfaces import IListeningPort
else:
    # A real protocol would deny the subclasses of a built-in plugin their own metaclass or order of bases.
    Protocol = object


class PreallocatingWAL(Protocol):
    """Without this, a member that stops waits until the WAL has prepared its next segment."""

    @abstractmethod
    def stop_preallocating(self) -> None:
        """Interrupt the preparation of the next segment.  Only ``close`` may follow."""


class DiscardableBackend(Protocol):
    """Without this, each Berkeley DB store that is discarded after an error keeps its cache in memory."""

    @abstractmethod
    def expect_deletion(self) -> None:
        """Let ``close`` write even after an error, because the files will not be opened again."""


class MappedBackend(Protocol):
    """Without this, a store can outgrow a reduced memory map before its quota, which stops the member."""

    reduced_map_bytes: int | None
    """The size of the map if a lack of address space has reduced it, otherwise ``None``."""


class LocatedBackend(Protocol):
    """Without this, messages name only the store's directory, and a deleted store file raises no warning."""

    path: str
    """The file or directory that holds the store."""


class ProxyDetectingTransport(Protocol):
    """Without this, no warning says that an HTTP reverse proxy keeps the member from dialing a peer."""

    @property
    @abstractmethod
    def proxied_peer_ids(self) -> Sequence[int]:
        """The peers that this member cannot dial, because an HTTP reverse proxy is in between."""


class ListeningTransport(Protocol):
    """Without this, a member keeps running, unreachable, after its reactor has closed a peer port."""

    @property
    @abstractmethod
    def listening_ports(self) -> Sequence[IListeningPort]:
        """The peer listeners."""


class PeerAddressChecker(Protocol):
    """
    A transport, or the network that it uses.

    Without this, no warning says that a peer connects from an address which its certificate does not name.
    """

    @property
    @abstractmethod
    def mismatched_peer_address(self) -> str:
        """The last peer that was served although its certificate did not match, or an empty string."""


def has_feature[FeatureT](plugin: object, protocol: Callable[..., FeatureT]) -> TypeGuard[FeatureT]:
    """
    Return whether a plugin has a value other than ``None`` for each attribute of one of these protocols.

    `isinstance` cannot replace this: it misses what a wrapper forwards in ``__getattr__``.
    ``protocol`` is annotated as a callable, because mypy refuses an abstract class for ``type[...]``.
    """
    return all(getattr(plugin, name, None) is not None for name in _attribute_names(protocol))


@cache
def _attribute_names(protocol: type) -> tuple[str, ...]:
    return tuple(name for name in (*vars(protocol), *get_annotations(protocol)) if not name.startswith("_"))


def store_path_of(backend: object, default: str) -> str:
    """Return the path of a `LocatedBackend`, or ``default`` for another backend."""
    return str(backend.path) if has_feature(backend, LocatedBackend) else default


def proxied_peer_ids_of(transport: object) -> Sequence[int]:
    """Return what a `ProxyDetectingTransport` has detected, or no peers for another transport."""
    return transport.proxied_peer_ids if has_feature(transport, ProxyDetectingTransport) else ()


def listening_ports_of(transport: object) -> Sequence[IListeningPort]:
    """Return the ports of a `ListeningTransport`, or no ports for another transport."""
    return transport.listening_ports if has_feature(transport, ListeningTransport) else ()


def mismatched_peer_address_of(checker: object) -> str:
    """Return what a `PeerAddressChecker` has found, or an empty string for another transport or network."""
    return checker.mismatched_peer_address if has_feature(checker, PeerAddressChecker) else ""


class _Store(Protocol):
    def close(self) -> None: ...


def close_for_deletion(store: _Store) -> None:
    """Close a store that will never be opened again.  Blocks."""
    if has_feature(store, DiscardableBackend):
        store.expect_deletion()
    store.close()
