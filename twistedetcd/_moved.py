"""
The alias table: modules and names of earlier releases that have moved stay importable as before.

An alias is the same object as its target, so ``isinstance`` and monkeypatching work through either name.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from types import CodeType, ModuleType

MOVED_MODULES = {
    "aliases": "cli.aliases",
    "api.access": "api.security.access",
    "api.audit": "api.interceptors.audit",
    "api.auth": "api.rpc.auth",
    "api.checks": "api.rpc.checks",
    "api.cluster": "api.rpc.cluster",
    "api.debug": "api.http.debug",
    "api.downgrade": "api.rpc.downgrade",
    "api.election": "api.rpc.election",
    "api.endings": "api.interceptors.completion",
    "api.gateway": "api.http.gateway",
    "api.health": "api.rpc.health",
    "api.identity": "api.security.identity",
    "api.kv": "api.rpc.kv",
    "api.lasting": "api.long_running",
    "api.lease": "api.rpc.lease",
    "api.limits": "api.interceptors.rate_limit",
    "api.lock": "api.rpc.lock",
    "api.maintenance": "api.rpc.maintenance",
    "api.observe": "api.rpc.observe",
    "api.page": "api.http.page",
    "api.passwords": "api.security.passwords",
    "api.probes": "api.http.probes",
    "api.queue": "api.rpc.queue",
    "api.rangestream": "api.rpc.rangestream",
    "api.snapshot": "api.rpc.snapshot",
    "api.spans": "api.interceptors.spans",
    "api.tokens": "api.security.tokens",
    "api.tracing": "api.interceptors.tracing",
    "api.visitors": "api.http.cors",
    "api.watch": "api.rpc.watch",
    "api.watchbytes": "api.rpc.watchbytes",
    "auth.rights": "auth.permissions",
    "cli.utl.staging": "files.data_directory",
    "client.http2": "protocols.http2.client",
    "commands": "cli",
    "commands.flags": "cli.flags",
    "commands.numbers": "cli.numbers",
    "commands.printing": "cli.printing",
    "commands.progress": "cli.progress",
    "ctl": "cli.ctl",
    "ctl.completion": "cli.completion",
    "ctl.errors": "cli.errors",
    "ctl.shells": "cli.shells",
    "ctl.usage": "cli.usage",
    "files.simulated": "testing.simulated_files",
    "gateway": "cli.tcp_proxy",
    "intervals": "util.intervals",
    "latency": "util.latency",
    "logfiles": "util.logfiles",
    "logs": "cli.daemon.logs",
    "mvcc.interest": "mvcc.watch_index",
    "mvcc.pending": "mvcc.write_buffer",
    "notify": "cli.daemon.notify",
    "ordered": "util.ordered",
    "peers.connection": "peers.native.connection",
    "peers.dialing": "peers.native.dialing",
    "peers.frames": "peers.native.frames",
    "peers.names": "sockets.resolver",
    "peers.peer": "peers.native.peer",
    "peers.questions": "peers.native.rpc",
    "peers.snapshots": "peers.native.snapshots",
    "peers.transport": "peers.native.transport",
    "protocols.addresses": "protocols.tls.addresses",
    "protocols.admission": "protocols.tls.admission",
    "protocols.callbacks": "protocols.tls.callbacks",
    "protocols.calls": "protocols.grpc.calls",
    "protocols.certificates": "protocols.tls.certificates",
    "protocols.compression": "protocols.grpc.compression",
    "protocols.control": "protocols.http2.control",
    "protocols.counting": "protocols.grpc.counting",
    "protocols.fields": "protocols.http2.fields",
    "protocols.floods": "protocols.http2.floods",
    "protocols.framing": "protocols.http2.framing",
    "protocols.handlers": "protocols.grpc.handlers",
    "protocols.handshakes": "protocols.tls.handshakes",
    "protocols.hpack": "protocols.http2.hpack",
    "protocols.huffman": "protocols.http2.huffman",
    "protocols.keepalive": "protocols.http2.keepalive",
    "protocols.metadata": "protocols.grpc.metadata",
    "protocols.pages": "protocols.http1.client",
    "protocols.refusals": "protocols.tls.verification",
    "protocols.repeats": "protocols.http1.header_cache",
    "protocols.request_headers": "protocols.grpc.request_headers",
    "protocols.requests": "protocols.http2.requests",
    "protocols.rounds": "protocols.timeouts",
    "protocols.sending": "protocols.http2.sending",
    "protocols.site": "protocols.http1.site",
    "protocols.web": "protocols.grpc.web",
    "protocols.websocket": "protocols.http1.websocket",
    "raft.alone": "raft.single_member",
    "server.agreement": "server.coordination.applier_negotiation",
    "server.applying": "server.apply_loop",
    "server.autocompaction": "server.storage.autocompaction",
    "server.capabilities": "server.coordination.capabilities",
    "server.clocks": "server.coordination.clocks",
    "server.clustering": "server.coordination.clustering",
    "server.commit_notices": "server.consensus.commit_notices",
    "server.committer": "server.storage.committer",
    "server.defragmentation": "server.storage.defragmentation",
    "server.exchange": "server.storage.snapshot_transfer",
    "server.forcing": "server.force_new_cluster",
    "server.headstart": "server.coordination.tick_advance",
    "server.leadership": "server.consensus.leadership",
    "server.log_trimmer": "server.consensus.log_trimmer",
    "server.membership": "server.coordination.membership",
    "server.peers": "server.coordination.peers",
    "server.proposal_check": "server.consensus.proposal_check",
    "server.proposals": "server.consensus.proposals",
    "server.publishing": "server.coordination.publishing",
    "server.quota": "server.storage.quota",
    "server.raftnode": "server.consensus.raftnode",
    "server.readindex": "server.consensus.readindex",
    "server.shipments": "server.storage.snapshot_stats",
    "server.slices": "server.scheduler",
    "server.snapshots": "server.storage.snapshots",
    "server.succession": "server.coordination.fast_failover",
    "server.times": "server.request_latency",
    "server.transfer": "server.coordination.transfer",
    "server.versions": "server.coordination.versions",
    "startup.discovery": "sockets.discovery",
    "startup.engines": "startup.store.selection",
    "startup.founding": "startup.initial_cluster",
    "startup.links": "startup.applier_plugins",
    "startup.logs": "startup.wal_selection",
    "startup.registry": "startup.v3_discovery",
    "statistics": "util.statistics",
    "steady": "util.monotonic",
    "subjects": "conventions.request_summary",
    "telling": "util.log_events",
    "testing.checks.attempt": "testing.checks.dry_run",
    "testing.checks.explaining": "testing.checks.attribution",
    "testing.checks.wanted": "testing.checks.expected",
    "testing.raftsim.leading": "testing.raftsim.leader_checks",
    "testing.raftsim.vouching": "testing.raftsim.message_checks",
    "testing.raftsim.watch": "testing.raftsim.member_checks",
    "testing.simulation.chronicle": "testing.simulation.revision_history",
    "testing.simulation.life": "testing.simulation.process",
    "timers": "util.call_heap",
    "trees": "util.trees",
    "utl": "cli.utl",
    "utl.carrying": "cli.utl.convert",
    "utl.moving": "cli.utl.live_import",
    "utl.recovering": "cli.utl.recover",
    "utl.restoring": "cli.utl.restore",
    "varint": "util.varint",
    "work": "util.work",
}
"""Old module to new module, relative to ``twistedetcd``. A package's entry covers its submodules."""

RENAMES_BY_MODULE = {
    "api.calls": {"Terms": "CallMetadata"},
    "api.http.cors": {"Visitors": "OriginPolicy"},
    "api.inprocess": {"Within": "LocalCalls"},
    "api.long_running": {"LastingCall": "LongRunningCall"},
    "apply.request": {"CARRIED_OUT": "SUPPORTED_KINDS"},
    "auth.permissions": {"Rights": "KeyPermissions"},
    "config": {"Answered": "EarlyExit"},
    "config.parsing": {"Answered": "EarlyExit"},
    "mvcc.watch_index": {"Group": "WatchGroup", "Interests": "WatchIndex"},
    "peers.native.rpc": {"Questions": "PeerRPC"},
    "peers.outbox": {"Waiting": "Outbox"},
    "protocols.http1.client": {"Pages": "HTTPClient"},
    "protocols.http1.header_cache": {"Repeats": "HeaderCache"},
    "protocols.log_limit": {"Complaints": "LogLimiter"},
    "protocols.timeouts": {"Rounds": "TimeoutScheduler"},
    "protocols.yielding": {"GivingWay": "CPUYielder", "keep_on": "never_yield"},
    "server.alarms": {"Alarming": "AlarmController"},
    "server.apply_loop": {"Applying": "ApplyLoop"},
    "server.coordination.applier_negotiation": {"Agreement": "ApplierNegotiation"},
    "server.coordination.fast_failover": {"Succession": "FastFailover"},
    "server.coordination.publishing": {"Publishing": "AttributePublisher"},
    "server.coordination.tick_advance": {"HeadStart": "ElectionTickAdvancer"},
    "server.coordination.transfer": {"Transfer": "LeadershipTransfer"},
    "server.corruption": {"Corruption": "CorruptionChecker"},
    "server.request_latency": {"LateAnswers": "SlowRequestLog"},
    "server.storage.snapshot_stats": {"Shipments": "SnapshotStats"},
    "server.storage.snapshot_transfer": {"Exchange": "SnapshotTransfer"},
    "sockets.resolver": {"Names": "HostResolver"},
    "startup.applier_plugins": {"Links": "ApplierPlugins"},
    "startup.initial_cluster": {"Entrance": "JoinInfo", "found": "compute_bootstrap_join_info"},
    "startup.wal_selection": {"Log": "SelectedWAL"},
    "testing.backend": {"BUCKET": "TEST_BUCKET_NAME"},
    "testing.network": {"Faults": "LinkFaults", "Hold": "HeldPacketQueue"},
    "testing.simulation.calls": {"Road": "NetworkConditions"},
    "testing.simulation.machine": {"Pace": "DiskLatency"},
    "testing.simulation.process": {"Life": "MemberProcess"},
    "testing.simulation.revision_history": {"Chronicle": "RevisionHistory"},
    "testing.wal": {"VOTERS": "SAMPLE_CONF_STATE"},
    "util.log_events": {"tell": "log_event"},
    "util.monotonic": {"SteadyTimers": "MonotonicTimers"},
    "wal.reading": {"Reading": "WALReader"},
}
"""For each current module, its old names and their replacements."""

_PACKAGE_PREFIX = "twistedetcd."


def current_module_name(module: str) -> str:
    """Return a module's current name; both names are relative to ``twistedetcd``."""
    package, _, last = module.rpartition(".")
    return MOVED_MODULES.get(module) or (f"{current_module_name(package)}.{last}" if package else module)


class MovedModuleFinder:
    """The import hook that keeps the old paths of moved modules and names importable."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of a moved module or of one with renamed contents, else ``None``."""
        if not name.startswith(_PACKAGE_PREFIX):
            return None
        relative = name.removeprefix(_PACKAGE_PREFIX)
        current = _PACKAGE_PREFIX + current_module_name(relative)
        if current != name:
            spec = find_spec(current)
            return spec and ModuleSpec(
                name, _MovedModuleLoader(current, str(spec.origin)), origin=spec.origin
            )
        spec = PathFinder.find_spec(name, path) if relative in RENAMES_BY_MODULE else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _OldNameAliasLoader(name, spec.loader.path)
        return spec


class _MovedModuleLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self.name)

    def get_code(self, fullname: str) -> CodeType | None:
        return super().get_code(self.name)  # for ``python -m`` with the old name


class _OldNameAliasLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        for old, new in RENAMES_BY_MODULE[self.name.removeprefix(_PACKAGE_PREFIX)].items():
            setattr(module, old, getattr(module, new))
