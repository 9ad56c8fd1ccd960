"""
etcd's v3 discovery: initial members find each other under a token in an existing etcd cluster.

The operator stores the cluster size there.  Each member registers and waits until that many have done so.
Only the earliest registrations count, and all members must select the same ones, or they bootstrap different
clusters.  Keys and values match etcd's, so etcd members can take part.
"""

import dataclasses
import re
from collections.abc import Sequence
from itertools import islice
from posixpath import normpath
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedetcd.client.channel import ChannelDependencies, NetworkChannel
from twistedetcd.client.dialing import Dialer
from twistedetcd.client.pool import DialFunction
from twistedetcd.cluster.member import member_id
from twistedetcd.config import Config
from twistedetcd.config.kinds import normalize_url
from twistedetcd.errors import AuthFailedError, Code, ConfigError, EtcdError, MemberError
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest, WatchCreateRequest, WatchRequest
from twistedetcd.protocols.tls import TLSFileError, TLSOptions
from twistedetcd.util.log_events import log_event
from twistedetcd.util.logger import Logger
from twistedetcd.util.tracebacks import drop_traceback

REGISTRY_KEY_PREFIX = "/_etcd/registry"
BACKOFF_EXPONENT_MAX = 8
"""The cap on exponential retry backoff, as a power of two seconds; the first delay is two seconds."""
MESSAGE_BYTES_MAX = 4 << 20
"""Maximum size of a response from the discovery service, which may be run by a third party."""
_CLUSTER_SIZE_PATTERN = re.compile(r"\+?0*([1-9][0-9]{0,8})", re.ASCII)
_log = Logger()


async def register(config: Config, dial: DialFunction, clock: IReactorTime) -> Config:
    """
    Register with the discovery service and wait indefinitely for the other initial members.

    Call this before `twistedetcd.member_data.initial_cluster`, only if ``discovery_token`` is set and
    there is no WAL.  A member that is already registered resumes waiting.

    Returns:
        The configuration with ``initial_cluster`` filled in.  The discovery token becomes the
        ``initial_cluster_token``, from which member IDs are derived.

    Raises:
        ConfigError: The discovery flags are invalid.
        MemberError: The cluster is full, authentication failed, or the discovery data is invalid.
    """
    if config.initial_cluster_state != "new":
        raise ConfigError("--discovery-token only bootstraps a cluster; to join one, use --initial-cluster")
    user, _, password = config.discovery_user.partition(":")
    try:
        channel = NetworkChannel(
            config.discovery_endpoints,
            ChannelDependencies(dial, clock, lambda: 0.5),  # so few clients need no jitter
            user=user,
            password=config.discovery_password or password,
            call_seconds=config.discovery_request_timeout_seconds,
        )
    except ValueError as error:
        raise ConfigError(f"--discovery-endpoints: {error}") from error
    try:
        return await _DiscoveryRegistration(config, channel, clock).discover_cluster()
    finally:
        channel.close()


def discovery_dialer(config: Config, reactor: Any) -> Dialer:
    """
    Return a dialer for the discovery service, configured by the ``--discovery-*`` flags.

    Raises:
        ConfigError: The TLS files cannot be loaded.
    """
    cert_file, key_file, ca_file = config.discovery_cert, config.discovery_key, config.discovery_cacert
    skip_verify = config.discovery_insecure_skip_tls_verify
    tls = None
    # As in etcd, any TLS flag overrides --discovery-insecure-transport, which is on by default.
    if cert_file or key_file or ca_file or skip_verify or not config.discovery_insecure_transport:
        tls = TLSOptions(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=ca_file,
            skip_verify=skip_verify,
            protocols=(b"h2",),
        )
    try:
        return Dialer(
            reactor,
            tls,
            config.discovery_dial_timeout_seconds,
            config.discovery_keepalive_time_seconds,
            config.discovery_keepalive_timeout_seconds,
            MESSAGE_BYTES_MAX,
        )
    except TLSFileError as error:
        raise ConfigError(f"--discovery-cert, --discovery-key, --discovery-cacert: {error}") from error


class _DiscoveryRegistration:
    def __init__(self, config: Config, channel: IChannel, clock: IReactorTime) -> None:
        self._config = config
        self._discovery_channel = channel
        self._clock = clock
        # etcd normalizes the path too.
        token_prefix = normpath(f"{REGISTRY_KEY_PREFIX}/{config.discovery_token}")
        self._size_key = f"{token_prefix}/_config/size"
        # "0" is the byte after "/", so this range holds exactly the keys below "members/".
        self._members_key_range = (f"{token_prefix}/members/".encode(), f"{token_prefix}/members0".encode())
        local_id = member_id(config.initial_advertise_peer_urls, config.discovery_token)
        self._local_registration_key = f"{token_prefix}/members/{local_id:x}"
        self._member_peer_urls = ",".join(
            f"{config.name}={url}" for url in config.initial_advertise_peer_urls
        )
        self._is_registered = False
        """Allows only one put.  Otherwise two members with one URL would overwrite their key forever."""
        self._consecutive_failure_count = 0

    async def discover_cluster(self) -> Config:
        """Query the discovery service, retrying with backoff, until all initial members are known."""
        while True:
            try:
                return self._config_with_discovered_members(await self._register_and_await_members())
            except AuthFailedError as error:
                raise _build_discovery_error(error.message) from error
            except EtcdError as error:
                log_event(_log.warn, "failed to query the discovery service", error=str(error))
                drop_traceback(error)
            self._consecutive_failure_count += 1
            backoff_seconds = 2.0 ** min(self._consecutive_failure_count, BACKOFF_EXPONENT_MAX)
            log_event(_log.warn, "retry connecting to discovery service", backoff=f"{backoff_seconds:g}s")
            await deferLater(self._clock, backoff_seconds)

    async def _register_and_await_members(self) -> list[str]:
        """Register this member if needed, wait for the others, and return all registrations in order."""
        size = await self._fetch_cluster_size()
        while True:
            registered, revision = await self._fetch_registrations()
            self._consecutive_failure_count = 0
            first = dict(islice(registered.items(), size))
            if self._local_registration_key not in first and len(first) == size:
                raise _build_discovery_error("discovery: cluster is full")
            if not self._is_registered:
                request = PutRequest(
                    key=self._local_registration_key.encode(), value=self._member_peer_urls.encode()
                )
                await self._discovery_channel.call("/etcdserverpb.KV/Put", request)
                self._is_registered = True
                continue
            if len(first) == size:
                return list(first.values())
            log_event(
                _log.info,
                "waiting for peers from discovery service",
                cluster_size=size,
                found_peers=list(first.values()),
            )
            await self._wait_for_registration_change(revision + 1)

    async def _fetch_cluster_size(self) -> int:
        request = RangeRequest(key=self._size_key.encode())
        response = await self._discovery_channel.call("/etcdserverpb.KV/Range", request)
        if not response.kvs:
            raise _build_discovery_error(
                f"discovery: size key not found: put the cluster size at {self._size_key}, using a new token"
            )
        size = _CLUSTER_SIZE_PATTERN.fullmatch(response.kvs[0].value.decode(errors="replace"))
        if size is None:
            raise _build_discovery_error(
                f"discovery: size key is bad: {self._size_key} must hold a positive integer"
            )
        return int(size[1])

    async def _fetch_registrations(self) -> tuple[dict[str, str], int]:
        """Return the registrations by key, in creation order, and the revision at which they were read."""
        start, end = self._members_key_range
        request = RangeRequest(key=start, range_end=end)
        response = await self._discovery_channel.call("/etcdserverpb.KV/Range", request)
        pairs = sorted(response.kvs, key=lambda pair: int(pair.create_revision))
        registrations = {
            pair.key.decode(errors="replace"): pair.value.decode(errors="replace") for pair in pairs
        }
        # Like etcd, ignore values that are not of the form name=url.
        return {
            key: value.strip() for key, value in registrations.items() if "=" in value
        }, response.header.revision

    async def _wait_for_registration_change(self, revision: int) -> None:
        """Wait until a registration changes at or after ``revision``, or that revision is compacted."""
        changed: Deferred[object] = Deferred()

        def on_change_or_failure(result: object) -> None:
            if not changed.called:
                changed.callback(result)  # a Failure runs the errbacks

        def on_watch_response(response: Any) -> None:
            if response.events or response.compact_revision:
                on_change_or_failure(None)
            elif response.canceled:
                on_change_or_failure(Failure(_build_watch_ended_error(response.cancel_reason)))

        watch = self._discovery_channel.open("/etcdserverpb.Watch/Watch", on_watch_response)
        watch.ended.addCallback(lambda _: Failure(_build_watch_ended_error("no reason"))).addBoth(
            on_change_or_failure
        )
        start, end = self._members_key_range
        create = WatchCreateRequest(key=start, range_end=end, start_revision=revision)
        watch.send(WatchRequest(create_request=create), lasts=True)
        try:
            await changed
        finally:
            watch.ended.cancel()

    def _config_with_discovered_members(self, values: Sequence[str]) -> Config:
        urls_by_name: dict[str, list[str]] = {}
        for value in values:
            registered_urls: dict[str, list[str]] = {}
            for pair in filter(None, value.split(",")):
                name, _, url = pair.partition("=")
                try:
                    registered_urls.setdefault(name, []).append(normalize_url(url))
                except ValueError as error:
                    raise _build_discovery_error(f"discovery: invalid peer URL: {error}") from error
            if duplicates := urls_by_name.keys() & registered_urls.keys():
                raise _build_discovery_error(
                    f"discovery: found two members with the same name: {min(duplicates)}; use a new token"
                )
            urls_by_name |= registered_urls
        log_event(_log.info, "discovery joined cluster successfully", cluster=",".join(values))
        return dataclasses.replace(
            self._config,
            initial_cluster={name: tuple(sorted(urls_by_name[name])) for name in sorted(urls_by_name)},
            initial_cluster_token=self._config.discovery_token,
        )


def _build_discovery_error(reason: str) -> MemberError:
    return MemberError(f"failed to join discovery cluster ({reason})")


def _build_watch_ended_error(reason: str) -> EtcdError:
    return EtcdError.told(Code.UNAVAILABLE, f"the discovery watch has ended: {reason}")
