"""
`EtcdService` runs one member as a Twisted service.

It decides when the member is opened, started and stopped; `twistedetcd.startup.open_member` does the
wiring.  Nothing is opened before `EtcdService.startService`, because twistd forks first.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from enum import Enum, auto
from types import MappingProxyType
from typing import Any

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IListeningPort, IResolver
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web.resource import IResource, Resource

from twistedetcd import __version__
from twistedetcd.api.channel import UNAVAILABLE_METHODS, InProcessChannel
from twistedetcd.api.security.identity import Identity
from twistedetcd.auth.store import ROOT
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.waiting import OneShotSignal
from twistedetcd.config import ETCD_VERSION, Config
from twistedetcd.config.root_password import with_root_password
from twistedetcd.errors import ConfigError, MemberError, MemberRemovedError, StoppedError
from twistedetcd.failures import is_system_error
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import ICallLink, IPeerTransport
from twistedetcd.member_data.disk import is_data_locked_error
from twistedetcd.member_data.initial_cluster import JoinInfo
from twistedetcd.member_data.wal_selection import is_first_start
from twistedetcd.peers.choice import ClockConvertingTransport, open_transport
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.http1.client import HTTPResponse
from twistedetcd.server.auto.messages import State
from twistedetcd.server.automation import AutomaticActions
from twistedetcd.server.member import EtcdServer
from twistedetcd.sockets.security import ensure_auto_tls_certificates
from twistedetcd.startup.advertising import default_route_address, with_advertise_address
from twistedetcd.startup.auto.reopening import LastRun, may_reopen, record_damage_for_next_start
from twistedetcd.startup.joining import (
    create_peer_http_client,
    first_start_needs_network,
    prepare_first_start,
)
from twistedetcd.startup.open_member import MemberOpener, MemberOwner, OpenMember, Resources
from twistedetcd.startup.optional_modules import import_optional_modules
from twistedetcd.startup.paths import with_absolute_paths
from twistedetcd.util.log_events import log_event
from twistedetcd.util.monotonic import monotonic_reactor

__all__ = ["EtcdService"]

DATA_LOCK_POLL_SECONDS = 0.1  # interval between attempts to lock the data directory


class _ServiceState(Enum):
    STOPPED = auto()
    STARTING = auto()
    STARTED = auto()  # ``ready`` has fired, possibly with a failure
    STOPPING = auto()
    RESTARTING = auto()  # stopping, with a start queued


class EtcdService(MultiService):
    """
    One etcd member, to be added to any `MultiService` or run by twistd.

    If the data directory is locked, startup waits for the lock.  A stop cancels an unfinished start, and a
    start waits for an unfinished stop.

    With ``--initial-cluster-state=auto``, a member that finds its data damaged, or that the cluster has
    replaced, closes and joins again.  Its in-process clients see that as an outage, and `ready` waits for its
    end.  With a ``systemd:`` endpoint it stops instead, because an inherited socket cannot be opened again.

    Stop the service before the process exits, so that clients are notified and the next start is faster.
    Exiting without that loses no acknowledged write, and the member's threads do not block the exit.

    Args:
        config: The member's configuration.
        reactor: Defaults to the global reactor.  The member's timers always use the monotonic clock.
        on_fatal: Called with the failure if the member stops because of an error.  The calls, watches and
            mirrors of the in-process clients then fail with a `StoppedError` that names the cause.
        transport: Creates the peer transport at each start, overriding ``--peer-transport``.  The transport
            must use ``reactor`` and report times by its clock.
        joined: The member's identity in the cluster that it joins; by default it is fetched from the peers.
        resolver: Resolves ``--discovery-srv``; defaults to the system's name servers.
        call_links: Factories of interceptors (`twistedetcd.interfaces.ICallLink`).  Each is called with the
            member and the object that identifies callers.
        methods: Additional gRPC methods for the client port, by path; see ``docs/grpc.md``.
        pages: Additional `twisted.web` resources, by first path segment, such as ``b"notes"``.
        endpoints: Additional client listeners as Twisted endpoint strings, such as
            ``systemd:domain=INET:name=etcd`` for socket activation.

    Attributes:
        keeps_relative_paths: Set by a program that never changes its working directory, so that logs and
            errors show paths as they were typed.  Otherwise the first start makes them absolute.
        on_waiting: Called before each startup step that can wait indefinitely, with what it waits for:
            ``"discovery"``, ``"seeds"``, ``"backup"``, ``"lock"``, ``"quorum"``, ``"rivals"`` or
            ``"promotion"``.  Only before the last has the member opened its client ports.  ``"quiet"``
            marks the fixed wait of an automatic restore, after which the step that it is part of is repeated.
        on_reopening: Called before a self-managing member closes to join again.
    """

    _log = Logger()

    def __init__(
        self,
        config: Config,
        reactor: Any = None,
        on_fatal: Callable[[Failure], None] | None = None,
        transport: Callable[[], IPeerTransport] | None = None,
        joined: JoinInfo | None = None,
        resolver: IResolver | None = None,
        call_links: Sequence[Callable[[EtcdServer, Identity], ICallLink]] = (),
        methods: Mapping[bytes, Method] = MappingProxyType({}),
        pages: Mapping[bytes, IResource | Resource] = MappingProxyType({}),
        endpoints: Sequence[str] = (),
    ) -> None:
        super().__init__()
        import_optional_modules(config)
        self._config = config
        self._unwrapped_reactor = reactor
        self._reactor: Any = None
        """The given reactor, or a view of it with monotonic timers."""
        self._release_monotonic_reactor: Callable[[], None] = lambda: None
        self._on_fatal_error = on_fatal
        self._peer_transport_factory = transport
        self._join_info = joined
        self._dns_resolver = resolver
        self._call_interceptors = call_links
        self._custom_grpc_methods = methods
        for name in pages:
            if not isinstance(name, bytes) or not name or b"/" in name:
                raise ValueError(f"a key of pages must be one path segment, such as b'notes', not {name!r}")
        self._custom_http_endpoints = pages
        self._extra_client_endpoints = endpoints
        self._opened: OpenMember | None = None
        self._lifecycle_state = _ServiceState.STOPPED
        self._startup_deferred: Deferred[None] | None = None
        self._stop_waiters: list[Deferred[None]] = []
        self._resources = Resources()
        """Files, listeners and thread pools.  They outlive any children that the application adds."""
        self._clients_by_user: dict[str, EtcdClient] = {}
        self._clients: list[EtcdClient] = []
        self._last_startup_step: Deferred[None] | None = None
        """What a member that is ready waits for, before it counts as started."""
        self._ready_signal = OneShotSignal()
        self._fatal_error: BaseException | None = None
        self._is_reopening = False
        self.keeps_relative_paths = False
        self.on_waiting: Callable[[str], None] = lambda _: None
        self.on_reopening: Callable[[], None] = lambda: None

    @property
    def ready(self) -> Deferred[None]:
        """
        A new Deferred that fires when the member serves clients.  After a stop, it refers to the next start.

        With ``--initial-cluster-state=auto``, a member that joins must also have been promoted.
        It fails with the startup error, or with `StoppedError` if a stop cancels the start.
        """
        return self._ready_signal.wait()

    @property
    def member(self) -> EtcdServer:
        """The running member."""
        assert self._opened is not None, "the service is not running"
        return self._opened.assembly.member

    @property
    def client(self) -> EtcdClient:
        """An in-process client of the running member, with root permissions."""
        return self.client_of(ROOT)

    def client_of(self, user: str) -> EtcdClient:
        """
        Return an in-process client with the permissions of ``user``; no password is needed.

        Raises:
            StoppedError: The member is not running.
        """
        if user not in self._clients_by_user:
            self._clients_by_user[user] = self._open_client(user)
        return self._clients_by_user[user]

    def _open_client(self, user: str = ROOT) -> EtcdClient:
        """Return a new in-process client, which closes with the member at the latest."""
        if self._opened is None and not self._is_reopening:
            raise StoppedError("the member is not running; start the service and wait for its ready Deferred")
        channel = InProcessChannel(UNAVAILABLE_METHODS, self._reactor, user)
        if self._opened is not None and not self._is_reopening and not _is_held(self._opened):
            channel.attach(*_in_process_target(self._opened))
            if self.member.must_hold_clients:
                if self._lifecycle_state is _ServiceState.STARTING:
                    channel.hold()
                else:  # The start that would release the calls has ended.
                    channel.detach()
        if self._fatal_error is not None:
            channel.close(self._fatal_error)
        client = EtcdClient(channel, self._reactor)
        self._clients = [*(one for one in self._clients if not one.channel.closed), client]
        return client

    @property
    def client_urls(self) -> tuple[str, ...]:
        """The advertised client URLs; port 0 is replaced by the actual port once the member is ready."""
        return self._config.advertise_client_urls

    @property
    def client_ports(self) -> list[IListeningPort]:
        """The listening client ports."""
        return [] if self._opened is None else list(self._opened.client_ports.listening_ports)

    def startService(self) -> None:
        """
        Start the member; `ready` fires when it serves clients.  Nothing stays open if this raises.

        Raises:
            MemberRemovedError: The member has been removed from its cluster.
            MemberError: The member cannot start.
        """
        if self._lifecycle_state not in (_ServiceState.STOPPED, _ServiceState.STOPPING):
            return
        if self._ready_signal.has_fired or self._startup_deferred is not None:
            self._ready_signal = OneShotSignal()
        if self._lifecycle_state is _ServiceState.STOPPING:
            self._lifecycle_state = _ServiceState.RESTARTING
            Service.startService(self)
            return
        if self._unwrapped_reactor is None:
            from twisted.internet import reactor

            self._unwrapped_reactor = reactor
        try:
            self._begin_start()
        except Exception:
            waiting, self._ready_signal = self._ready_signal, OneShotSignal()
            self._ready_signal.fire(Failure())
            if waiting:  # the caller comes first, because a waiter may end the process without a message
                self._unwrapped_reactor.callLater(0, waiting.fire, Failure())
            raise

    def _begin_start(self) -> None:
        self._fatal_error = None
        self._log_lifecycle_event(
            "starting an etcd server", etcd_version=ETCD_VERSION, twistedetcd_version=__version__
        )
        try:
            self._config = with_root_password(self._config)
            if not self.keeps_relative_paths:
                self._config = with_absolute_paths(self._config)
            ensure_auto_tls_certificates(self._config, datetime.now(UTC))
        except (OSError, ConfigError) as error:
            raise MemberError(str(error)) from error
        self._automatic_actions = AutomaticActions()
        needs_network = (
            self._is_auto_mode
            or self._config.restore_if_empty
            or (self._join_info is None and first_start_needs_network(self._config, LocalFiles()))
        )
        self._reactor, self._release_monotonic_reactor = monotonic_reactor(self._unwrapped_reactor)
        try:
            opened = None if needs_network else self._try_open_member(self._join_info)
        except BaseException:
            self._release_monotonic_reactor()
            raise
        self._lifecycle_state = _ServiceState.STARTING
        super().startService()
        self._run_startup(opened)

    def _run_startup(
        self, opened: Deferred[None] | MemberError | None, error: BaseException | None = None
    ) -> None:
        self._startup_deferred = Deferred.fromCoroutine(self._start_until_settled(opened, error))
        self._startup_deferred.addBoth(self._on_start_finished, self._ready_signal)

    async def _start_until_settled(
        self, opened: Deferred[None] | MemberError | None, error: BaseException | None
    ) -> None:
        """Start the member, and reopen it after each error from which it can recover by itself."""
        while True:
            last_run = None if error is None else await self._close_for_reopening(error)
            try:
                await self._start(opened, last_run)
            except Exception as raised:
                if not self._may_reopen(raised):
                    raise
                error = raised
            else:
                assert self._opened is not None, "the member has started"
                for channel in self._in_process_channels():
                    channel.attach(*_in_process_target(self._opened))
                return

    def _may_reopen(self, error: BaseException | None) -> bool:
        is_running = self._lifecycle_state in (_ServiceState.STARTING, _ServiceState.STARTED)
        if any(endpoint.startswith("systemd:") for endpoint in self._extra_client_endpoints):
            return False
        return is_running and self._opened is not None and may_reopen(self._config, error)

    async def _close_for_reopening(self, error: BaseException) -> LastRun:
        opened = self._opened
        assert opened is not None and opened.assembly.auto_membership is not None, "see _may_reopen"
        self._log.warn(
            "closing the member, to find its place in the cluster again: {reason}", reason=str(error)
        )
        self.on_reopening()
        record_damage_for_next_start(self._config, LocalFiles(), error)
        last_run = LastRun(error, opened.assembly.auto_membership.status())
        self._is_reopening = True

        async def close() -> None:
            await deferLater(self._reactor, 0)  # The component that failed is still on the stack.
            # This runs the application's callbacks.  One may stop the service, which can cancel only a start
            # that has returned its Deferred.
            for channel in self._in_process_channels():
                channel.detach()
            try:
                await opened.stop()
            except (MemberError, MemberRemovedError) as failed:
                if failed is not error:  # The backend's last commit reports the cause again.
                    self._log.warn("failed to commit while closing the member: {reason}", reason=str(failed))
            finally:
                await self._close_resources()

        closed = OneShotSignal()
        Deferred.fromCoroutine(close()).addBoth(closed.fire)
        try:
            await closed.wait()
        finally:
            await closed.wait()  # A stop cancels the wait, but must not overtake the closing.
        return last_run

    def _in_process_channels(self) -> list[InProcessChannel]:
        channels = (client.channel for client in self._clients)
        return [channel for channel in channels if isinstance(channel, InProcessChannel)]

    async def _start(self, opened: Deferred[None] | MemberError | None, last_run: LastRun | None) -> None:
        """Wait for discovery, the data directory's lock and a quorum, then open the client ports."""
        if opened is not None:
            member_ready = await self._wait_for_data_lock(self._join_info, opened)
        elif self._is_auto_mode or self._config.restore_if_empty:
            member_ready = await self._open_unattended(last_run)
        else:
            member_ready = await self._open_when_unlocked(await self._discover_cluster())
        quorum: Deferred[None] = Deferred()  # shields the member from cancellation
        member_ready.chainDeferred(quorum)
        await quorum
        assert self._opened is not None, "the member is open"
        auto_membership = self._opened.assembly.auto_membership
        if auto_membership is not None:
            await self._wait_for_step("rivals", auto_membership.when_free_to_serve())
        await self._opened.listen_for_clients(self._extra_client_endpoints)
        if auto_membership is not None:
            # A learner refuses nearly every call.
            await self._wait_for_step("promotion", auto_membership.promotion.when_promoted())

    async def _wait_for_step(self, name: str, step: Deferred[None]) -> None:
        """Wait for a step that the member's failure does not end by itself."""
        self._last_startup_step = step
        try:
            if not step.called:
                self.on_waiting(name)
            await step
        finally:
            self._last_startup_step = None

    @property
    def _is_auto_mode(self) -> bool:
        return self._config.initial_cluster_state == "auto"

    async def _open_unattended(self, last_run: LastRun | None) -> Deferred[None]:
        """Open a self-managing member, or a single one with ``--restore-if-empty``."""
        from twistedetcd.startup.unattended import Starter, open_unattended  # see `optional_modules`

        if is_first_start(self._config, LocalFiles()):
            self._config = with_advertise_address(self._config, default_route_address)
        starter = Starter(self._reactor, self._automatic_actions, self.on_waiting, self._open_when_unlocked)
        return await open_unattended(self._config, starter, last_run, self._join_info)

    async def _open_when_unlocked(self, joined: JoinInfo | None) -> Deferred[None]:
        self._raise_if_start_cancelled()
        return await self._wait_for_data_lock(joined, self._try_open_member(joined))

    async def _wait_for_data_lock(
        self, joined: JoinInfo | None, opened: Deferred[None] | MemberError
    ) -> Deferred[None]:
        """Repeat `_try_open_member` while it finds the data locked, and return its Deferred."""
        if isinstance(opened, MemberError):
            self._log.warn("data directory is still in use; waiting: {reason}", reason=str(opened))
            self.on_waiting("lock")
        while isinstance(opened, MemberError):
            await deferLater(self._reactor, DATA_LOCK_POLL_SECONDS)
            opened = self._try_open_member(joined)
        return opened

    def _raise_if_start_cancelled(self) -> None:
        """Abort a cancelled start; discovery mistakes a cancelled request for an unreachable peer."""
        if self._lifecycle_state is not _ServiceState.STARTING:
            raise StoppedError

    def _on_start_finished(self, failure: Failure | None, ready: OneShotSignal) -> None:
        self._startup_deferred, self._is_reopening = None, False
        if self._lifecycle_state is not _ServiceState.STARTING:
            ready.fire(Failure(StoppedError()))
            return
        self._lifecycle_state = _ServiceState.STARTED
        if failure is None:
            ready.fire()
            return
        if self._opened is None:
            self._release_monotonic_reactor()
        if not failure.check(StoppedError):
            self._handle_fatal_error(failure)
        ready.fire(failure)

    async def _discover_cluster(self) -> JoinInfo | None:
        """Complete the configuration from the host, DNS and the discovery service, then query the peers."""
        self._config = with_advertise_address(self._config, default_route_address)
        if self._config.discovery_srv:
            from twistedetcd.sockets.discovery import discover, system_resolver  # see `optional_modules`

            warnings_logged = len(self._config.warnings)
            self._config = await discover(self._config, self._dns_resolver or system_resolver(self._reactor))
            for warning in self._config.warnings[warnings_logged:]:
                self._log.warn("{reason}", reason=warning)
        if self._config.discovery_token:
            from twistedetcd.startup.v3_discovery import discovery_dialer, register  # see `optional_modules`

            self.on_waiting("discovery")
            dial = discovery_dialer(self._config, self._reactor).connect
            self._config = await register(self._config, dial, self._reactor)
        http = create_peer_http_client(self._config, self._reactor)

        async def get(url: str, path: str) -> HTTPResponse:
            try:
                return await http.get(url, path)
            finally:
                self._raise_if_start_cancelled()

        return await prepare_first_start(self._config, get, self._reactor)

    def _try_open_member(self, joined: JoinInfo | None) -> Deferred[None] | MemberError:
        """Open the member and return a Deferred for its readiness, or the error if its data is locked."""
        try:
            return self._open_member(joined)
        except BaseException as error:
            self._close_resources()
            if isinstance(error, MemberError) and is_data_locked_error(error):
                return error
            if is_system_error(error):
                raise MemberError(str(error)) from error
            raise

    def _open_member(self, joined: JoinInfo | None) -> Deferred[None]:
        owner = MemberOwner(
            reactor=self._reactor,
            open_transport=self._open_peer_transport,
            call_interceptors=self._call_interceptors,
            grpc_methods=self._custom_grpc_methods,
            http_endpoints=self._custom_http_endpoints,
            automatic_actions=self._automatic_actions,
            on_failure=self._handle_fatal_error,
        )
        self._opened = opened = MemberOpener(owner, self._resources).open(self._config, joined)
        self._config = opened.config
        self.on_waiting("quorum")
        return opened.assembly.start()

    def _open_peer_transport(self) -> IPeerTransport:
        if self._peer_transport_factory is None:
            return open_transport(self._config, self._reactor)
        transport = self._peer_transport_factory()
        if self._reactor is self._unwrapped_reactor:
            return transport
        return ClockConvertingTransport(transport, self._unwrapped_reactor.seconds, self._reactor.seconds)

    def _log_lifecycle_event(self, message: str, **details: str) -> None:
        """Log a lifecycle event with the fields that identify the member."""
        config = self._config
        log_event(
            self._log.info,
            message,
            **details,
            name=config.name,
            data_dir=config.data_dir,
            listen_peer_urls=list(config.listen_peer_urls),
            listen_client_urls=list(config.listen_client_urls),
            advertise_client_urls=list(config.advertise_client_urls),
            backend=config.backend,
        )

    def _handle_fatal_error(self, failure: Failure) -> None:
        if self._last_startup_step is not None:
            self._last_startup_step.errback(failure)  # fails the start, which calls this method again
            return
        if self._lifecycle_state is _ServiceState.STARTED and self._may_reopen(failure.value):
            self._lifecycle_state, self._ready_signal = _ServiceState.STARTING, OneShotSignal()
            self._run_startup(None, failure.value)
            return
        record_damage_for_next_start(self._config, LocalFiles(), failure.value)
        if not (failure.check(MemberError, MemberRemovedError) or is_system_error(failure.value)):
            self._log.failure("the member failed unexpectedly", failure)
        self._log.critical("stopping the member: {reason}", reason=failure.getErrorMessage())
        self._fatal_error = failure.value
        # Closing a channel runs the application's callbacks.  One may open a client, which drops these.
        clients = self._clients
        for channel in self._in_process_channels():
            channel.close(failure.value)
        for client in clients:
            client.close()
        if self._on_fatal_error is not None:
            self._on_fatal_error(failure)

    def stopService(self) -> Deferred[Any]:
        """Stop listening, let calls in flight finish, and commit.  Fires when everything is closed."""
        if self._lifecycle_state is _ServiceState.STOPPED:
            return succeed(None)
        previous, self._lifecycle_state = self._lifecycle_state, _ServiceState.STOPPING
        if previous in (_ServiceState.STARTING, _ServiceState.STARTED):
            return Deferred.fromCoroutine(self._stop()).addBoth(self._on_stop_finished)
        stopped: Deferred[None] = Deferred()
        self._stop_waiters.append(stopped)
        if previous is _ServiceState.RESTARTING:
            Service.stopService(self)
            self._ready_signal.fire(Failure(StoppedError()))
        return stopped

    async def _stop(self) -> None:
        self._log_lifecycle_event("closing etcd server")
        if self._opened is not None:
            self.member.clustering.peers.announce_shutdown()
        application_children = super().stopService()
        if (starting := self._startup_deferred) is not None:
            starting.cancel()
            await starting
            for channel in self._in_process_channels():
                if channel.is_holding:  # The children may be waiting for these calls.
                    channel.detach()
        await application_children
        if (opened := self._opened) is not None:
            try:
                await self._close_clients()
                await opened.stop()
            finally:
                await self._close_resources()
                if self._ready_signal.has_fired:
                    self._ready_signal = OneShotSignal()
                # Results that the threads have queued may hold files to close, so let them arrive first.
                delivered: Deferred[None] = Deferred()
                self._reactor.callFromThread(delivered.callback, None)
                await delivered
        await self._close_clients()  # Those of a member that was reopening.
        self._log_lifecycle_event("closed etcd server")

    def _on_stop_finished(self, result: Any) -> Any:
        self._release_monotonic_reactor()
        previous, self._lifecycle_state = self._lifecycle_state, _ServiceState.STOPPED
        waiters, self._stop_waiters = self._stop_waiters, []
        if previous is _ServiceState.RESTARTING:
            Service.stopService(self)  # ``running`` stays false if the start fails
            try:
                self.startService()
            except Exception:
                self._handle_fatal_error(Failure())
        for stopped in waiters:
            stopped.callback(None)
        return result

    def _close_clients(self) -> Deferred[Any]:
        """Close the in-process clients, releasing leases that other clients may be waiting for."""
        clients, self._clients = self._clients, []
        self._clients_by_user = {}
        return DeferredList([client.close() for client in clients])

    def _close_resources(self) -> Any:
        """Close whatever the member has opened."""
        self._opened = None
        resources, self._resources = self._resources, Resources()
        return resources.close()


def _is_held(opened: OpenMember) -> bool:
    """Return whether a restored or recovered member must not serve yet, because it may have a rival."""
    auto_membership = opened.assembly.auto_membership
    return auto_membership is not None and auto_membership.status().state == State.HELD


def _in_process_target(opened: OpenMember) -> tuple[Mapping[bytes, Method], EtcdServer | None]:
    """Return the methods for an in-process channel, and the member if it may use the fast paths."""
    assembly = opened.assembly
    return assembly.methods, None if assembly.has_interceptors else assembly.member
