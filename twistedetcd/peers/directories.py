"""The transports' side of `IDirectoryChecker` and `IOriginChecker`, which a receiver need not provide."""

from twistedetcd.interfaces import DirectoryIdentities, IDirectoryChecker, IOriginChecker, IRaftReceiver


def directory_identities(receiver: IRaftReceiver, peer: int) -> DirectoryIdentities:
    """Return the identities to send to a peer in a handshake."""
    checker = IDirectoryChecker(receiver, None)
    return DirectoryIdentities() if checker is None else checker.directory_identities(peer)


def local_origin(receiver: IRaftReceiver) -> str:
    """Return the origin to send to a peer in a handshake."""
    checker = IOriginChecker(receiver, None)
    return "" if checker is None else checker.get_origin()


def check_directories(
    receiver: IRaftReceiver, peer: int, presented: DirectoryIdentities, origin: str = ""
) -> str:
    """Return why a peer's handshake must be refused, or an empty string."""
    origins, directories = IOriginChecker(receiver, None), IDirectoryChecker(receiver, None)
    if origins is not None and (reason := origins.check_origin(peer, origin)):
        return str(reason)
    return "" if directories is None else directories.check_directories(peer, presented)
