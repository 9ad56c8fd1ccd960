"""The registry of fuzz targets, by name."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from twistedetcd.testing.fuzz import flags, image, rafthttp, wal, wire
from twistedetcd.testing.fuzz.run import Target

TARGETS: Mapping[str, Target] = MappingProxyType(
    {
        "hpack": wire.header_blocks,
        "http2": wire.connections,
        "grpc": wire.messages,
        "rafthttp-streams": rafthttp.streams,
        "rafthttp-requests": rafthttp.requests,
        "rafthttp-responses": rafthttp.responses,
        "wal": wal.fuzz_wal,
        "image": image.fuzz_image,
        "config": flags.configuration,
    }
)
