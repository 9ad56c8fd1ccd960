"""The transports' side of `IDirectoryChecker`, which a receiver need not provide."""

from __future__ import annotations

from twistedetcd.interfaces import DirectoryIdentities, IDirectoryChecker, IRaftReceiver


def directory_identities(receiver: IRaftReceiver, peer: int) -> DirectoryIdentities:
    """Return the identities to send to a peer in a handshake."""
    checker = IDirectoryChecker(receiver, None)
    return DirectoryIdentities() if checker is None else checker.directory_identities(peer)


def check_directories(receiver: IRaftReceiver, peer: int, presented: DirectoryIdentities) -> str:
    """Return why a peer's handshake must be refused, or an empty string."""
    checker = IDirectoryChecker(receiver, None)
    return "" if checker is None else checker.check_directories(peer, presented)
