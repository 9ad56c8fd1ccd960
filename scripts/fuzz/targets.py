"""The registry of fuzz targets, by name."""

from collections.abc import Mapping
from types import MappingProxyType

from scripts.fuzz import flags, image, rafthttp, wal, wire
from scripts.fuzz.run import FuzzTarget

FUZZ_TARGETS: Mapping[str, FuzzTarget] = MappingProxyType(
    {
        "hpack": wire.fuzz_header_blocks,
        "http2": wire.fuzz_http2_connections,
        "grpc": wire.fuzz_grpc_messages,
        "rafthttp-streams": rafthttp.fuzz_raft_streams,
        "rafthttp-requests": rafthttp.fuzz_peer_requests,
        "rafthttp-responses": rafthttp.fuzz_peer_responses,
        "wal": wal.fuzz_wal,
        "image": image.fuzz_database_snapshot,
        "config": flags.fuzz_configuration,
    }
)
