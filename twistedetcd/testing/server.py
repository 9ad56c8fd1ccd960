"""A real member on a free loopback port, for tests of any client or subprocess."""

from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from tempfile import TemporaryDirectory
from typing import Any, ClassVar, Unpack

from twistedetcd import sync
from twistedetcd.config.options import Options
from twistedetcd.errors import LeaseNotFoundError
from twistedetcd.pb.rpc_pb2 import LeaseLeasesRequest, LeaseRevokeRequest

__all__ = ["ServerMixin", "empty_store", "temporary_member"]


@contextmanager
def temporary_member(**options: Unpack[Options]) -> Generator[sync.Member]:
    """Run an empty single-member cluster in a background thread.  ``options`` override the defaults."""
    # If the block is still open at exit, the directory is removed while the member may write to it.
    with TemporaryDirectory(prefix="twistedetcd-", ignore_cleanup_errors=True) as directory:
        defaults = Options(
            data_dir=directory,
            listen_client_urls="http://127.0.0.1:0",
            advertise_client_urls="http://127.0.0.1:0",
            peer_transport="none",
            unsafe_no_fsync=True,
            bcrypt_cost=4,
        )
        with sync.serve(**(defaults | options)) as member:
            yield member


def empty_store(member: sync.Member) -> None:
    """
    Remove a member's keys, leases, users, roles and alarms, and disable authentication.

    The revision keeps counting, and the history remains until it is compacted.
    """
    client = member.client
    for alarm in client.alarms():
        client.disarm(alarm)
    client.disable_auth()
    for user in client.users():
        client.delete_user(user)
    for role in client.roles():
        client.delete_role(role)
    for lease in client.call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest()).leases:
        with suppress(LeaseNotFoundError):  # It has just expired.
            client.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=lease.ID))
    client.delete(b"\0", b"\0")


class ServerMixin:
    """
    Mixin that gives each trial or unittest test a member.  List it first in the base classes.

    If your class has its own ``setUp``, call ``super().setUp()`` at its beginning.

    Attributes:
        etcd_options: The member's flags, named with underscores, such as ``{"max_txn_ops": 1000}``.
        etcd_server: The member, with its ``url`` and a blocking ``client``.
    """

    etcd_options: ClassVar[Options] = {}

    # unittest's method returns None, and trial's may return a Deferred.
    def setUp(self) -> Any:
        stack = ExitStack()
        self.etcd_server = stack.enter_context(temporary_member(**self.etcd_options))
        self.addCleanup(stack.close)  # type: ignore[attr-defined]
        return super().setUp()  # type: ignore[misc]
