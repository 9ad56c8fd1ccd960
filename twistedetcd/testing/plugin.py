"""
Conformance suite that runs plugins of any kind in three real members.

Install the plugin, and name it with its options as you would in the member's flag::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.plugin import PluginKit

    class MyClusterTests(PluginKit, SynchronousTestCase):
        backend = "mine:cache-kib=4096"

The suite takes up to about a minute.  Run the quick suite of the plugin's interface too: it checks cases
that a short run of a cluster does not reach.
"""

import os
import shutil
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from hashlib import shake_128
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any
from unittest import SkipTest
from urllib.parse import urlsplit

from twisted.internet.testing import MemoryReactorClock

from twistedetcd import errors
from twistedetcd.client import txn
from twistedetcd.config import Config
from twistedetcd.config.plugins import select_plugin
from twistedetcd.interfaces import IHTTPCarrier, IPeerNetworkFactory
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.sync import Client
from twistedetcd.testing.binary import BINARY
from twistedetcd.testing.processes import MemberProcess, ProcessCluster
from twistedetcd.util.work import SLICE_KEYS

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase
else:
    _TestCaseBase = object  # keeps trial from collecting the suite itself

__all__ = ["PluginKit"]

_LARGE_REQUEST_KEYS = 3 * SLICE_KEYS // 2  # enough that the store returns `Work`
_LARGE_VALUE_BYTES = 1_400_000  # close to the default --max-request-bytes
_SNAPSHOT_ENTRIES = 20
_LEASE_TTL_SECONDS = 3600  # No lease may expire between two comparisons.
_KEPT_LEASE, _REVOKED_LEASE = 1, 2
_FLAGS = (
    f"--max-txn-ops={_LARGE_REQUEST_KEYS}",
    f"--snapshot-count={_SNAPSHOT_ENTRIES}",
    "--snapshot-catchup-entries=5",
    "--heartbeat-interval=50",
    "--election-timeout=500",
    "--bcrypt-cost=4",
)


class PluginKit(_TestCaseBase):
    """
    Test case mixin that takes a cluster with the named plugins through large requests, crashes and a restore.

    After each step, the members must agree and must have every acknowledged write.  With a backend that is
    not durable, the snapshot to a lagging member and the restore are skipped.

    A second test adds a fourth member to a running cluster, and removes it.  For that, a peer transport needs
    `twistedetcd.interfaces.IHTTPCarrier`.  Without that, the test skips, and
    its reason says what your users will lack.  All peer URLs are ``http://127.0.0.1:PORT``.

    An applier that declares ``changes_results`` may change writes, and may reject leases, large requests and
    binary data.  It must accept users, roles and small puts: adapt `key_prefix` and `value` to its rules.

    Attributes:
        backend: The value of ``--backend``.  Set at least one of the first four attributes.
        wal: The value of ``--wal``.
        peer_transport: The value of ``--peer-transport``.
        applier: The value of ``--applier``.
        key_prefix: The start of every key that the suite writes.
        wait_seconds: The time after which a member that does not respond fails the step.
    """

    backend: str = ""
    wal: str = ""
    peer_transport: str = ""
    applier: str = ""
    key_prefix: bytes = b"/suite/"
    wait_seconds: float = 60.0

    def value(self, key: bytes, size_bytes: int) -> bytes:
        """Return the value to write to a key, of about the given size."""
        return shake_128(key).hexdigest(size_bytes // 2).encode()

    def test_members_agree_and_lose_nothing(self) -> None:
        """Each step leaves three members with the same keys, leases, users and roles."""
        with self.__scenario() as scenario:
            for name, step in scenario.steps().items():
                scenario.run(name, step)

    def test_member_joins_and_leaves(self) -> None:
        """A member that is added to a running cluster gets its data, and exits when it is removed."""
        with self.__scenario() as scenario:
            scenario.run("start", scenario.start)
            if self.peer_transport and (missing := scenario.find_missing_interface()):
                raise SkipTest(
                    f"without {missing}, no member can join the cluster, and the cluster cannot manage itself"
                )
            scenario.run("add a member", scenario.add_member)
            scenario.run("remove a member", scenario.remove_member)

    @contextmanager
    def __scenario(self) -> Iterator[_Scenario]:
        if not (self.backend or self.wal or self.peer_transport or self.applier):
            self.fail("name the plugin to test in the attribute backend, wal, peer_transport or applier")
        # Unlike trial's directory, this one has a path that is short enough for a Unix socket.
        with TemporaryDirectory(prefix="twistedetcd-") as directory:
            flags = (*_FLAGS, *_plugin_flags(self, "backend", "wal", "peer_transport", "applier"))
            cluster = ProcessCluster(Path(directory), flags, self.wait_seconds)
            try:
                yield _Scenario(self, cluster)
            finally:
                cluster.kill(*cluster.members)

    def _save_logs(self, cluster: ProcessCluster) -> str:
        directory = os.path.abspath(self.mktemp())
        os.makedirs(directory)
        for member in cluster.members:
            shutil.copy(member.log, directory)
        return f"The logs are in {directory}. Their last warnings and errors:\n{cluster.log_tails()}"


def _plugin_flags(suite: PluginKit, *names: str) -> list[str]:
    return [f"--{name.replace('_', '-')}={spec}" for name in names if (spec := getattr(suite, name))]


def _is_durable(backend_spec: str) -> bool:
    """Ask a backend itself, because its factory need not declare that."""
    factory, options = select_plugin("--backend", backend_spec)
    with TemporaryDirectory() as directory, closing(factory.open(directory, **options)) as backend:
        return bool(backend.durable)


def _has_active_appliers(member: MemberProcess) -> bool:
    with closing(HTTPConnection(member.client_url.removeprefix("http://"), timeout=60)) as connection:
        connection.request("GET", "/metrics")
        return b'appliers=""' not in connection.getresponse().read()


def _read_state(client: Client) -> dict[str, dict[Any, Any]]:
    """Read a member's replicated state.  The first read is linearizable, so the member has caught up."""
    records = client.range(b"\0", b"\0").kvs
    leases = client.call("/etcdserverpb.Lease/LeaseLeases", rpc.LeaseLeasesRequest()).leases
    history = client.call("/etcdserverpb.Maintenance/HashKV", rpc.HashKVRequest())
    return {
        "keys": {record.key: (record.value, record.lease) for record in records},
        "leases": {lease.ID: True for lease in leases},
        "users": {user: client.user_roles(user) for user in client.users()},
        "roles": {role: client.role_permissions(role) for role in client.roles()},
        "history": {"revision": history.header.revision, "hash": history.hash},
    }


def _require_equal(expected: Mapping[Any, Any], found: Mapping[Any, Any], problem: str) -> None:
    if differing := sorted(name for name in {*expected, *found} if expected.get(name) != found.get(name)):
        name = differing[0]
        raise AssertionError(
            f"{problem}: {name!r} is {found.get(name)!r:.100} instead of {expected.get(name)!r:.100} "
            f"({len(differing)} in total)"
        )


class _Scenario:
    """The steps of `PluginKit`, and the state that their acknowledged requests must have left."""

    def __init__(self, suite: PluginKit, cluster: ProcessCluster) -> None:
        self._suite = suite
        self._cluster = cluster
        self._changes_results = any(
            select_plugin("--applier", spec)[0].changes_results for spec in suite.applier.split()
        )
        self._expected: dict[str, dict[Any, Any]] = {"keys": {}, "leases": {}, "users": {}, "roles": {}}

    def steps(self) -> dict[str, Callable[[], None]]:
        """Return the steps that apply to the plugins, in order and by name."""
        steps = {
            "start": self.start,
            "leases": self._use_leases,
            "users": self._add_users,
            "large transaction": self._write_large_transaction,
            "large delete": self._delete_large_range,
            "large value": self._write_large_value,
            "binary data": self._use_binary_data,
            "kill": self._kill_all,
            "snapshot to a lagging member": self._catch_up_by_snapshot,
            "defragmentation": self._defragment,
            "restore": self._restore,
        }
        if self._suite.backend and not _is_durable(self._suite.backend):
            # Such a member keeps its whole WAL instead of taking snapshots, and has no store to restore into.
            del steps["snapshot to a lagging member"], steps["restore"]
        return steps

    def run(self, name: str, step: Callable[[], None]) -> None:
        """Run a step and verify its outcome.  A failure names the step, and shows the members' logs."""
        try:
            step()
            self.verify()
        except Exception as error:
            self._suite.fail(f"step {name!r} failed: {error}\n{self._suite._save_logs(self._cluster)}")

    def verify(self) -> None:
        """Check that the members agree, and that they have exactly what was acknowledged."""
        first, *others = self._cluster.members
        state = self._cluster.call(_read_state, first)
        for member in others:
            for name, found in self._cluster.call(_read_state, member).items():
                _require_equal(state[name], found, f"{member.name} and {first.name} disagree on the {name}")
        for name, expected in self._expected.items():
            _require_equal(expected, state[name], f"the {name} differ from what was acknowledged")

    def _attempt(self, request: Callable[[Client], object]) -> bool:
        """Make a request that an applier may reject, and return whether it was accepted."""
        try:
            self._cluster.call(request)
        except errors.EtcdError as error:
            if self._changes_results:
                return False
            raise AssertionError(
                f"a request was rejected, and no applier declares changes_results: {error}"
            ) from error
        return True

    def _expect(self, written: Mapping[bytes, bytes], lease: int = 0, deleted: bytes | None = None) -> None:
        """Record acknowledged puts, or the deletion of all keys with the prefix ``deleted``."""
        keys = self._expected["keys"]
        if self._changes_results:
            # Only the applier knows the outcome.  What can be read now must survive the later steps.
            keys = self._cluster.call(_read_state)["keys"]
        elif deleted:
            keys = {key: found for key, found in keys.items() if not key.startswith(deleted)}
        else:
            keys |= {key: (value, lease) for key, value in written.items()}
        self._expected["keys"] = keys

    def _pairs(self, group: bytes, count: int, size_bytes: int = 32) -> dict[bytes, bytes]:
        keys = [b"%s%s/%04d" % (self._suite.key_prefix, group, number) for number in range(count)]
        return {key: self._suite.value(key, size_bytes) for key in keys}

    def _put_singly(self, group: bytes, count: int = 5) -> None:
        pairs = self._pairs(group, count)
        if not self._attempt(lambda client: [client.put(*pair) for pair in pairs.items()]):
            raise AssertionError("the applier rejected a small put; adapt key_prefix or value() to its rules")
        self._expect(pairs)

    def _put_together(self, pairs: Mapping[bytes, bytes], lease: int = 0) -> None:
        if self._attempt(lambda client: client.txn([], [txn.put(*pair, lease) for pair in pairs.items()])):
            self._expect(pairs, lease)

    def start(self) -> None:
        """Start the first three members."""
        cluster = self._cluster
        cluster.start(*cluster.members)
        self.verify()
        if self._changes_results:
            cluster.wait_until(lambda: all(map(_has_active_appliers, cluster.members)), "the applier")
        self._put_singly(b"first")

    def find_missing_interface(self) -> str:
        """Return the interface that the peer transport lacks for a join, if any.  The cluster must run."""
        member, spec = self._cluster.members[0], self._suite.peer_transport
        factory, options = select_plugin("--peer-transport", spec)
        config = Config.from_options(
            data_dir=member.data_dir,
            peer_transport=spec,
            listen_peer_urls=member.peer_url,
            initial_advertise_peer_urls=member.peer_url,
        )
        if not IHTTPCarrier.providedBy(factory.open(config, MemoryReactorClock(), **options)):
            return "IHTTPCarrier"
        if not IPeerNetworkFactory.providedBy(factory):
            url = urlsplit(member.peer_url)
            try:
                socket.create_connection((url.hostname, url.port or 0)).close()
            except ConnectionRefusedError:
                return "TCP or IPeerNetworkFactory"
        return ""

    def add_member(self) -> None:
        """Add a fourth member, after so many writes that it needs a snapshot if the backend is durable."""
        self._put_singly(b"before-join", 2 * _SNAPSHOT_ENTRIES)
        self._cluster.add("m4")
        self.verify()
        self._put_singly(b"joined")

    def remove_member(self) -> None:
        """Remove the newest member."""
        self._cluster.remove(self._cluster.members[-1])
        self._put_singly(b"removed")

    def _grant(self, lease: int, pairs: Mapping[bytes, bytes]) -> None:
        def grant(client: Client) -> None:
            request = rpc.LeaseGrantRequest(ID=lease, TTL=_LEASE_TTL_SECONDS)
            with suppress(errors.LeaseExistError):  # An attempt that timed out was applied.
                client.call("/etcdserverpb.Lease/LeaseGrant", request)

        if self._attempt(grant):
            self._expected["leases"][lease] = True
            self._put_together(pairs, lease)

    def _use_leases(self) -> None:
        def revoke(client: Client) -> None:
            with suppress(errors.LeaseNotFoundError):  # An attempt that timed out was applied.
                client.call("/etcdserverpb.Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=_REVOKED_LEASE))

        self._grant(_KEPT_LEASE, self._pairs(b"leased", 3))
        self._grant(_REVOKED_LEASE, self._pairs(b"revoked", _LARGE_REQUEST_KEYS))
        if self._expected["leases"].pop(_REVOKED_LEASE, False):
            self._cluster.call(revoke)
            self._expect({}, deleted=self._suite.key_prefix + b"revoked/")

    def _add_users(self) -> None:
        names, password = ("root", "reader"), "Conformance-suite-1"

        def add_users(client: Client) -> None:
            for name in names:
                if name not in client.roles():
                    client.add_role(name)
                if name not in client.users():
                    client.add_user(name, password)
                client.grant_role(name, name)
                self._expected["users"][name] = [name]
            client.grant_permission("reader", "read", *txn.prefix(self._suite.key_prefix))
            self._expected["roles"] = {name: client.role_permissions(name) for name in names}

        self._cluster.call(add_users)
        self._cluster.root_password = password
        self._cluster.call(Client.enable_auth)

    def _write_large_transaction(self) -> None:
        self._put_together(self._pairs(b"many", _LARGE_REQUEST_KEYS))

    def _delete_large_range(self) -> None:
        start = self._suite.key_prefix + b"many/"
        if self._attempt(lambda client: client.delete(*txn.prefix(start))):
            self._expect({}, deleted=start)

    def _write_large_value(self) -> None:
        self._put_together(self._pairs(b"large", 1, _LARGE_VALUE_BYTES))

    def _use_binary_data(self) -> None:
        """Make one field binary at a time, so that an applier that rejects one still sees the others."""
        # The suite's `value` gets only text keys, because an override may decode them.
        (first, first_value), (second, second_value) = self._pairs(b"binary", 2).items()
        self._put_together({first + BINARY: first_value})
        self._put_together({second: second_value + BINARY})
        self._put_singly(b"binary-range", 1)
        start = self._suite.key_prefix + b"binary-range/"
        if self._attempt(lambda client: client.delete(start, start + BINARY)):
            self._expect({}, deleted=start)

    def _kill_all(self, group: bytes = b"before-kill") -> None:
        """Kill all members right after a write, so that no survivor can make up for a loss."""
        self._put_singly(group)
        self._cluster.kill(*self._cluster.members)
        self._cluster.start(*self._cluster.members)

    def _catch_up_by_snapshot(self) -> None:
        cluster, lagging = self._cluster, self._cluster.members[-1]
        cluster.stop(lagging)
        earlier = len(lagging.read_log())
        self._put_singly(b"missed", 5 * _SNAPSHOT_ENTRIES)
        cluster.start(lagging)
        cluster.wait_until(lambda: "applied snapshot" in lagging.read_log()[earlier:], "the snapshot")

    def _defragment(self) -> None:
        def compact(client: Client) -> None:
            request = rpc.CompactionRequest(revision=client.status().header.revision, physical=True)
            with suppress(errors.CompactedError):  # An attempt that timed out was applied.
                client.call("/etcdserverpb.KV/Compact", request)

        self._attempt(compact)
        for member in self._cluster.members:
            self._cluster.call(lambda client: client.defragment(self._suite.wait_seconds), member)
        self.verify()
        self._kill_all(b"defragmented")  # Only a restart reads the new store from its files.

    def _restore(self) -> None:
        cluster, snapshot = self._cluster, self._cluster.directory / "snapshot.db"
        cluster.call(lambda client: client.snapshot(snapshot))
        cluster.kill(*cluster.members)
        for member in cluster.members:
            cluster.restore(member, snapshot, _plugin_flags(self._suite, "backend", "wal"))
        cluster.start(*cluster.members)
        self.verify()
        self._put_singly(b"restored")
