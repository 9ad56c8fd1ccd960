"""The connection of one job to one member."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import grpc

from tests.interop.clusters import PUT, RANGE
from tests.interop.servers import call, open_channel
from tests.interop.storm.checks import HANG_SECONDS, check_failed_call
from tests.interop.storm.cluster import StormCluster
from tests.interop.storm.ledger import Changes, Ledger
from twistedetcd.pb import rpc_pb2 as pb

ALL_KEYS = {"key": b"\0", "range_end": b"\0"}
CALL_SECONDS_MAX = HANG_SECONDS + 1
"""Longer than a hang, because a member may end a call just before its deadline."""


class Client:
    """
    Makes calls that must not hang, and enters its writes into the ledger.

    Attributes:
        name: The member that it is connected to.
        random: The source of its job's choices.
    """

    def __init__(self, cluster: StormCluster, name: str, ledger: Ledger, random: Random) -> None:
        self.cluster = cluster
        self.name = name
        self.ledger = ledger
        self.random = random
        # With a fixed window, a download that is read slowly also keeps the member waiting.
        self.channel = open_channel(cluster[name].endpoint, ("grpc.http2.bdp_probe", 0))

    def close(self) -> None:
        """Close the connection."""
        self.channel.close()

    @contextmanager
    def checking_for_hang(self, path: str) -> Iterator[None]:
        """Check the duration of a call that fails in this context."""
        began = time.monotonic()
        try:
            yield
        except grpc.RpcError:
            check_failed_call(f"{path} on {self.name}", time.monotonic() - began)
            raise

    def call(self, path: str, request: Any) -> Any:
        """Make a unary call; raise `grpc.RpcError` if it fails."""
        with self.checking_for_hang(path):
            return call(self.channel, path, request, CALL_SECONDS_MAX)

    def revision(self) -> int:
        """Return the revision that the member has applied."""
        return self.call(RANGE, pb.RangeRequest(key=b"absent", serializable=True)).header.revision

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        """Put one key."""
        self.ledger.on_sending({key: value})
        response = self.call(PUT, pb.PutRequest(key=key, value=value, lease=lease))
        self.ledger.on_acknowledged({key: value}, response.header.revision)

    def commit(self, changes: Changes, lease: int = 0) -> None:
        """Put and delete keys in one transaction."""
        request = pb.TxnRequest()
        for key, value in changes.items():
            if value is None:
                request.success.add(request_delete_range={"key": key})
            else:
                request.success.add(request_put={"key": key, "value": value, "lease": lease})
        self.ledger.on_sending(changes)
        response = self.call("/etcdserverpb.KV/Txn", request)
        absent_keys = [
            key
            for key, result in zip(changes, response.responses, strict=True)
            if changes[key] is None and not result.response_delete_range.deleted
        ]
        self.ledger.on_acknowledged(changes, response.header.revision, absent_keys)
