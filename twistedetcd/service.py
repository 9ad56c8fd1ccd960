"""
service: a ``Config`` becomes the tree of Twisted services that is a member.

It brings reactor, threads, sockets and the machine's files; `twistedetcd.startup.assembly` puts together the
member that runs on them.  Nothing is opened before `EtcdService.startService`, since twistd forks before it.
"""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from socket import socket
from threading import Thread
from types import MappingProxyType
from typing import IO, Any

from twisted.application.service import MultiService
from twisted.internet.defer import CancelledError, Deferred, DeferredList, maybeDeferred
from twisted.internet.interfaces import (
    IListeningPort,
    IResolver,
)
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from twisted.web.resource import IResource

from twistedetcd import __version__
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.api.http.routes import peer_site
from twistedetcd.api.metrics.durations import CallTimes
from twistedetcd.api.security.identity import Identity
from twistedetcd.auth.store import ROOT
from twistedetcd.client.client import EtcdClient
from twistedetcd.config import ETCD_VERSION, Config
from twistedetcd.errors import MemberError, MemberRemovedError, StoppedError
from twistedetcd.files.descriptors import DescriptorWatch
from twistedetcd.files.local import LocalFiles
from twistedetcd.interfaces import ICallLink, IHTTPCarrier, IPeerTransport, RunInThread
from twistedetcd.peers.choice import OnOtherClock, open_transport
from twistedetcd.peers.tcp import TCPNetwork
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.http1.client import HTTPClient
from twistedetcd.protocols.yielding import GivingWay
from twistedetcd.server.member import EtcdServer
from twistedetcd.sockets.discovery import discover, system_resolver
from twistedetcd.sockets.security import make_certificates
from twistedetcd.startup.advertising import default_host, with_address
from twistedetcd.startup.assembly import Assembly, request_timeout_seconds
from twistedetcd.startup.backend_selection import Replacement, open_backend, remove_others
from twistedetcd.startup.clientports import ClientPorts, connections_max
from twistedetcd.startup.disk import in_use, log_options
from twistedetcd.startup.freeports import with_free_ports
from twistedetcd.startup.host import Host
from twistedetcd.startup.initial_cluster import JoinInfo
from twistedetcd.startup.joining import enter, must_ask
from twistedetcd.startup.registry import register, registry_dialer
from twistedetcd.util.log_events import log_event
from twistedetcd.util.monotonic import steady

IN_USE_POLL_SECONDS = 0.1  # how often to look whether another process still has the data
MEGABYTE = 1 << 20
LONE_POLLS = 64  # turns of the reactor that find nothing to do, some 15 µs each
_CPUS = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
HASHERS = max(1, _CPUS - 1)  # bcrypt threads; one CPU is left to the reactor


class EtcdService(MultiService):
    """
    One member, to be put under any `MultiService` or run by twistd.

    If another process, or another member of this one, still has its data, it starts once that has ended.  If
    it is started while it stops, it starts after that.

    Stop it before the process ends: clients hear of it, and the next start has less to do.  A process that
    ends without that is not kept alive by its threads, and nothing that was acknowledged is lost.

    Args:
        config: The member's.
        reactor: The reactor to run on; the global one if not given.  Whatever clock it has, the member's
            timers use the monotonic one.
        on_fatal: Called with the failure when the member had to stop by itself.
        transport: Makes the peer transport, if not the one that ``--peer-transport`` names.  Called for each
            start; the transport runs on the same reactor, and its times are in seconds of that one's clock.
        joined: Its place in the cluster that it joins, if the members of that are not to be asked for it.
        resolver: Where ``--discovery-srv`` is looked up; the system's name servers if not given.
        call_links: Make links of the chain around each call, see `twistedetcd.interfaces.ICallLink`; each is
            called with the member, and with what tells who calls.
        methods: gRPC methods of your own for the client port, by path; see ``docs/grpc.md``.
        pages: Resources of `twisted.web` for it, by the first part of their path, such as ``b"notes"``.
        endpoints: Further places to serve clients, as Twisted describes them, such as
            ``systemd:domain=INET:name=etcd`` for a socket that systemd has opened.

    Attributes:
        ready: Fires when clients can be served; fails with what prevented that after `startService` had
            returned, `StoppedError` included.  A new one for each start.
        on_waiting: Called before each startup step that can wait indefinitely, with what it waits for:
            ``"discovery"``, ``"lock"`` or ``"quorum"``.  The member has not opened client or peer ports yet.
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
        pages: Mapping[bytes, IResource] = MappingProxyType({}),
        endpoints: Sequence[str] = (),
    ) -> None:
        super().__init__()
        self._config = config
        self._given = reactor
        self._reactor: Any = None
        """What it runs on, from start to stop: the given reactor, or a steady view of it."""
        self._end_reactor: Callable[[], None] = lambda: None
        self._on_fatal = on_fatal
        self._transport = transport
        self._joined = joined
        self._resolver = resolver
        self._call_links = call_links
        self._own_methods = methods
        for name in pages:
            if not isinstance(name, bytes) or not name or b"/" in name:
                raise ValueError(f"a page's name is one part of a path, such as b'notes', and not {name!r}")
        self._own_pages = pages
        self._endpoints = endpoints
        self._member: EtcdServer | None = None
        self._entering: Deferred[Any] | None = None
        self._closers: list[Callable[[], object]] = []
        self._clients: dict[str, EtcdClient] = {}
        self._ports: ClientPorts | None = None
        self._kept_ports: list[socket] = []
        self._send_last_spans: Callable[[], Deferred[None] | None] = lambda: None
        self._running = 0  # pieces of work under way in the worker threads, all of which access files
        self._stopping: list[Deferred[Any]] | None = None
        """What else fires once the stop under way is over; ``None`` if there is none."""
        self.ready: Deferred[None] = Deferred()
        self.on_waiting: Callable[[str], None] = lambda _: None

    @property
    def member(self) -> EtcdServer:
        """The running member."""
        assert self._member is not None, "the service is not running"
        return self._member

    @property
    def client(self) -> EtcdClient:
        """A client of the running member, in its process, without a socket; it may do all that root may."""
        return self.client_of(ROOT)

    def client_of(self, user: str) -> EtcdClient:
        """
        The same with the rights of a user, who need not log in.

        Raises:
            StoppedError: The member does not run.
        """
        if self._member is None:
            raise StoppedError("the member does not run: wait for the service's ready")
        if user not in self._clients:
            channel = InProcessChannel(self._methods, self._reactor, user, self._direct)
            self._clients[user] = EtcdClient(channel, self._reactor)
        return self._clients[user]

    @property
    def client_urls(self) -> tuple[str, ...]:
        """Where it serves clients, as it tells others; port 0 has become the real one once it is ready."""
        return self._config.advertise_client_urls

    @property
    def client_ports(self) -> list[IListeningPort]:
        """Where it listens for clients."""
        return [] if self._ports is None else list(self._ports.open)

    def startService(self) -> None:
        """
        Open everything and begin.

        Raises:
            MemberRemovedError: The member was removed from its cluster, and knows it; nothing stays open.
            MemberError: The member cannot start; the text is one sentence, and nothing stays open.
        """
        if self.running:
            return
        if self._stopping is not None:
            super().startService()  # it begins once the stop is over
            if self.ready.called:
                self.ready = Deferred()
            return
        if self._given is None:
            from twisted.internet import reactor

            self._given = reactor
        self._say("starting an etcd server", etcd_version=ETCD_VERSION, twistedetcd_version=__version__)
        try:
            make_certificates(self._config, datetime.now(UTC))
        except OSError as error:
            raise MemberError(str(error)) from error
        if self.ready.called:  # it failed before anything was opened
            self.ready = Deferred()
        asks = self._joined is None and must_ask(self._config, LocalFiles())
        self._reactor, self._end_reactor = steady(self._given)
        if asks:
            self._entering = Deferred.fromCoroutine(self._enter())
            started = self._entering.addCallback(self._entered)
        else:
            started = self._open(self._joined)
        super().startService()
        started.addCallback(lambda _: Deferred.fromCoroutine(self._listen()))
        started.addCallbacks(self.ready.callback, self._not_started)

    def _start_late(self) -> None:
        """Start, since that was asked for during a stop."""
        self.running = 0  # as it is when a start begins
        try:
            self.startService()
        except (MemberError, MemberRemovedError):
            self._fatal(Failure())
            self.ready.errback()

    async def _enter(self) -> JoinInfo | None:
        """Ask the machine, DNS and the other members for what must be known before anything is opened."""
        self._config = with_address(self._config, default_host)
        try:
            if self._config.discovery_srv:
                told = len(self._config.warnings)
                self._config = await discover(self._config, self._resolver or system_resolver(self._reactor))
                for warning in self._config.warnings[told:]:
                    self._log.warn("{reason}", reason=warning)
            if self._config.discovery_token:
                self.on_waiting("discovery")
                dial = registry_dialer(self._config, self._reactor).connect
                self._config = await register(self._config, dial, self._reactor)
            pages = HTTPClient(self._reactor, TCPNetwork(self._config, self._reactor).endpoint)
            return await enter(self._config, pages.get, self._reactor)
        finally:
            if self._entering is not None and not self.running:
                raise StoppedError  # and not what it looks like: that nobody has answered

    def _entered(self, entrance: JoinInfo | None) -> Deferred[None]:
        self._entering = None
        return self._open(entrance)

    def _open(self, entrance: JoinInfo | None) -> Deferred[None]:
        started = self._try(entrance)
        if isinstance(started, Deferred):
            return started
        self._log.warn("The data is still in use, the start waits for its end: {reason}", reason=str(started))
        self.on_waiting("lock")
        self._entering = Deferred.fromCoroutine(self._take_over(entrance))
        return self._entering

    async def _take_over(self, entrance: JoinInfo | None) -> None:
        """Try again until nobody else has the data."""
        started: Deferred[None] | MemberError | None = None
        while not isinstance(started, Deferred):
            await deferLater(self._reactor, IN_USE_POLL_SECONDS)
            started = self._try(entrance)
        self._entering = None
        await started

    def _try(self, entrance: JoinInfo | None) -> Deferred[None] | MemberError:
        """Open everything, and return when clients can be served; or the refusal, if the data is in use."""
        try:
            return self._start(entrance)
        except BaseException as error:
            self._close()
            if isinstance(error, MemberError) and in_use(error):
                return error
            self._leave_reactor()
            if isinstance(error, OSError):
                raise MemberError(str(error)) from error
            raise

    def _start(self, entrance: JoinInfo | None) -> Deferred[None]:
        self._config, self._kept_ports = with_free_ports(self._config)
        self._closers += [one.close for one in self._kept_ports]
        config, clock = self._config, self._reactor
        most = connections_max()
        writer = self._thread_pool("writer", 1)
        worker = self._counted(self._thread_pool("worker", 2))
        syncer = self._thread_pool("syncer", 1)
        measured = [CallTimes(clock.seconds)] if config.metrics == "extensive" else []
        files = LocalFiles()
        transport = self._open_transport()
        host = Host(
            clock=clock,
            wall=time.time,
            files=files,
            open_backend=partial(
                open_backend,
                config.backend,
                free_bytes_max=config.bootstrap_defrag_threshold_megabytes * MEGABYTE,
            ),
            log_options=lambda directory, engine_busy: log_options(
                config, files, clock, worker, syncer, lambda: self._running > 0 or engine_busy(), directory
            ),
            replacement=partial(Replacement, config.backend),
            run_in_writer=writer,
            run_in_worker=worker,
            draw=random.SystemRandom().randrange,
            jitter=random.random,
            transport=transport,
            joined=entrance,
            failed=self._fatal,
            run_in_hasher=self._thread_pool("hasher", HASHERS),
            audit=self._audit_log(),
            call_links=[*(partial(_same, one) for one in (*self._trace(), *measured)), *self._call_links],
            busy_polls=LONE_POLLS,
            give_way=GivingWay(),
        )
        assembly = Assembly(config, host, self._closers)
        remove_others(os.path.join(config.data_dir, "member", "snap"))
        self._member = member = assembly.member
        self._methods = assembly.methods
        self._direct = None if assembly.has_links else member
        descriptors = DescriptorWatch(clock)
        descriptors.start()
        self._closers.append(descriptors.stop)
        if IHTTPCarrier.providedBy(transport):
            transport.http = peer_site(member, clock)
        self._ports = ClientPorts(clock, config, assembly, most, measured, self._own_methods, self._own_pages)
        self.on_waiting("quorum")
        return assembly.start()

    def _audit_log(self) -> IO[str] | None:
        if not self._config.audit_log:
            return None
        path = self._config.audit_log
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        except OSError as error:
            raise MemberError(f"--audit-log: cannot open {path}: {error.strerror}") from error
        log = open(descriptor, "w", buffering=1)  # noqa: SIM115
        self._closers.append(log.close)
        return log

    def _trace(self) -> list[ICallLink]:
        """The link that traces calls, if there is to be one."""
        config = self._config
        if not config.enable_distributed_tracing:
            return []
        try:
            from twistedetcd.api.interceptors.spans import Collector, SpanQueue
            from twistedetcd.api.interceptors.tracing import Tracing, tracer_of
        except ModuleNotFoundError as error:
            what = "--enable-distributed-tracing needs OpenTelemetry: pip install 'twistedetcd[tracing]'"
            raise MemberError(what) from error
        run_in_sender = self._thread_pool("span sender", 1)
        collector = Collector(config.distributed_tracing_address)
        self._closers.append(collector.close)
        spans = SpanQueue(collector.export, self._reactor, run_in_sender)
        self._closers.append(spans.close)
        self._send_last_spans = spans.finish
        return [Tracing(tracer_of(config, spans))]

    def _open_transport(self) -> IPeerTransport:
        if self._transport is None:
            return open_transport(self._config, self._reactor)
        transport = self._transport()
        if self._reactor is self._given:
            return transport
        return OnOtherClock(transport, self._given.seconds, self._reactor.seconds)

    def _thread_pool(self, name: str, threads: int) -> RunInThread:
        pool = ThreadPool(minthreads=0, maxthreads=threads, name=f"twistedetcd {name}")
        pool.threadFactory = partial(Thread, daemon=True)  # type: ignore[assignment]
        pool.start()
        self._closers.append(pool.stop)
        return lambda work: deferToThreadPool(self._reactor, pool, work)

    def _counted(self, run: RunInThread) -> RunInThread:
        def run_counted(work: Callable[[], Any]) -> Deferred[Any]:
            self._running += 1
            return run(work).addBoth(self._ran)

        return run_counted

    def _ran(self, result: Any) -> Any:
        self._running -= 1
        return result

    def _say(self, words: str, **details: str) -> None:
        """Log a step of the member's life, with what tells which member it is."""
        config = self._config
        log_event(
            self._log.info,
            words,
            **details,
            name=config.name,
            data_dir=config.data_dir,
            listen_peer_urls=list(config.listen_peer_urls),
            listen_client_urls=list(config.listen_client_urls),
            advertise_client_urls=list(config.advertise_client_urls),
            backend=config.backend,
        )

    async def _listen(self) -> None:
        assert self._ports is not None, "the member was put together"
        self._ports.listen(self._kept_ports)
        await self._ports.listen_at(self._endpoints)

    def _not_started(self, failure: Failure) -> None:
        self._entering = None
        if self._member is None:
            self._leave_reactor()
        if failure.check(CancelledError):
            failure = Failure(StoppedError())  # stopped while other members were asked
        if not failure.check(StoppedError):
            self._fatal(failure)
        self.ready.errback(failure)

    def _fatal(self, failure: Failure) -> None:
        if failure.check(MemberError, OSError, MemberRemovedError):
            self._log.critical("The member stops: {reason}", reason=failure.getErrorMessage())
        else:
            self._log.failure("What stops the member was not expected", failure)
            self._log.critical("The member stops: {reason}", reason=failure.getErrorMessage())
        if self._on_fatal is not None:
            self._on_fatal(failure)

    def stopService(self) -> Deferred[Any]:
        """Stop listening, let calls in progress finish, commit, close.  Fires when nothing is left."""
        if self._stopping is not None:
            return self._stop_again(self._stopping)
        self._stopping = []
        self._say("closing etcd server")
        if self._member is not None:
            self._member.clustering.peers.leave()
        stopping = maybeDeferred(super().stopService)
        if self._entering is not None:
            self._entering.cancel()
        if self._member is not None and self._ports is not None:
            member, ports = self._member, self._ports
            stopping.addCallback(lambda _: self._close_clients())
            stopping.addCallback(lambda _: ports.stop())
            stopping.addCallback(lambda _: member.streams.end_all(StoppedError()))
            stopping.addCallback(lambda _: ports.drain(request_timeout_seconds(self._config)))
            stopping.addCallback(lambda _: member.stop())
            stopping.addCallback(lambda _: self._send_last_spans())
            stopping.addBoth(self._closed)
        return stopping.addCallback(self._stopped).addBoth(self._over)

    def _stop_again(self, stopping: list[Deferred[Any]]) -> Deferred[Any]:
        """Stop while a stop is under way, and perhaps a start waits for its end."""
        if self.running:
            super().stopService()
            self.ready.errback(StoppedError())
        stopping.append(Deferred())
        return stopping[-1]

    def _over(self, result: Any) -> Any:
        others, self._stopping = self._stopping or [], None
        if self.running:
            self._start_late()
        for stopped in others:
            stopped.callback(None)
        return result

    def _stopped(self, result: Any) -> Any:
        self._say("closed etcd server")
        return result

    def _close_clients(self) -> Deferred[Any]:
        """Close those within the process, which have leases that others may wait for."""
        clients, self._clients = self._clients, {}
        return DeferredList([client.close() for client in clients.values()])

    def _closed(self, result: Any) -> Any:
        self._close()
        if self.ready.called:
            self.ready = Deferred()
        # The threads' last results are on their way, and may bring a file to be closed: let them come first.
        closed: Deferred[Any] = Deferred()
        self._reactor.callFromThread(closed.callback, result)
        return closed.addBoth(self._leave_reactor)

    def _leave_reactor(self, result: Any = None) -> Any:
        self._end_reactor()
        return result

    def _close(self) -> None:
        """Close what was opened, the last first."""
        self._close_clients()
        if self._ports is not None:
            self._ports.stop()  # if it could not start
        self._member = None
        while self._closers:
            try:
                self._closers.pop()()
            except (OSError, MemberError) as error:
                self._log.warn("Something could not be closed: {reason}", reason=str(error))
            except Exception:
                self._log.failure("Something could not be closed")


def _same(link: ICallLink, member: EtcdServer, identity: Identity) -> ICallLink:
    """Make a link that needs to know neither."""
    return link
