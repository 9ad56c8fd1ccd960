"""The ``make-mirror`` command: continuous replication of keys to another cluster."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from twisted.internet.task import LoopingCall

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.keyboard import resolve_user_and_password
from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.flags import INT_TYPE, SWITCH_TYPE, TEXT_TYPE, UINT_TYPE, Flag
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.txn import delete, prefix, put, range_of
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import RangeRequest, RequestOp

PROGRESS_PRINT_INTERVAL_SECONDS = 30.0
INITIAL_COPY_PAGE_KEYS = 1000


class _DestinationCluster:
    """
    The cluster that receives the mirrored keys.

    Args:
        client: A client of the destination cluster.
        source: The key prefix in the source cluster.
        target: The key prefix in the destination cluster.
        operations_max: The maximum number of operations per transaction; 0 for no limit.

    Attributes:
        mirrored_key_count: The number of changes written so far.
    """

    def __init__(self, client: EtcdClient, source: bytes, target: bytes, operations_max: int) -> None:
        self.mirrored_key_count = 0
        self._client = client
        self._source_prefix = source
        self._target_prefix = target
        self._txn_operations_max = operations_max

    def destination_key(self, key: bytes) -> bytes:
        """Return the destination key for a source key."""
        return self._target_prefix + key[len(self._source_prefix) :]

    async def write(self, changes: Sequence[RequestOp], is_revision: bool = False) -> None:
        """
        Write changes to the destination cluster, in transactions of at most ``operations_max`` operations.

        With no limit, each change gets its own transaction, unless ``is_revision`` says that they belong to
        one source revision.
        """
        size = self._txn_operations_max or (len(changes) if is_revision else 1)
        for start in range(0, len(changes), size):
            batch = changes[start : start + size]
            await self._client.txn([], batch)
            self.mirrored_key_count += len(batch)


async def _make_mirror_command(ctl: Invocation) -> None:
    if len(ctl.positionals) != 1:
        raise bad_arguments_error("make-mirror takes one destination argument")
    flags, clock = ctl.flags, ctl.runtime.reactor
    if flags["no-dest-prefix"] and flags["dest-prefix"]:
        raise bad_arguments_error(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        )
    source = os.fsencode(flags["prefix"])
    target = b"" if flags["no-dest-prefix"] else os.fsencode(flags["dest-prefix"]) or source
    destination_client = EtcdClient(
        ctl.runtime.connect(_destination_connection_settings(ctl), ctl.positionals), clock
    )
    source_client = EtcdClient(await ctl.channel(), clock)
    destination = _DestinationCluster(destination_client, source, target, flags["max-txn-ops"])
    reporter = LoopingCall(lambda: ctl.output.write_lines([str(destination.mirrored_key_count)]))
    reporter.clock = clock
    reporter.start(PROGRESS_PRINT_INTERVAL_SECONDS, now=False)
    revision = flags["rev"]
    if revision <= 1:
        revision = await _copy_initial_keys(ctl, destination, source) + 1
    keys = range_of(*prefix(source))
    changes = []
    watch = source_client.watch(keys["key"], keys["range_end"], revision)
    async for event in watch:
        key = destination.destination_key(event.kv.key)
        changes.append(delete(key) if event.type == Event.DELETE else put(key, event.kv.value))
        if watch.revision == event.kv.mod_revision:  # the last event of this revision
            await destination.write(changes, is_revision=True)
            changes = []


def _destination_connection_settings(ctl: Invocation) -> dict[str, Any]:
    """Return the connection settings for the destination cluster."""
    flags = ctl.flags
    prompt = "Destination Password: "
    user, password = resolve_user_and_password(flags["dest-user"], flags["dest-password"], prompt, ctl.output)
    return {
        **ctl.global_flag_values,
        **{name: flags[f"dest-{name}"] for name in ("cert", "key", "cacert", "insecure-transport")},
        "insecure-skip-tls-verify": False,
        "auth-jwt-token": "",
        "user": user,
        "password": password,
    }


async def _copy_initial_keys(ctl: Invocation, destination: _DestinationCluster, source: bytes) -> int:
    """Copy the keys under the prefix as of a single revision, and return that revision."""
    keys = range_of(*prefix(source))
    revision = 0
    while True:
        page = await ctl.call(
            "KV/Range", RangeRequest(**keys, limit=INITIAL_COPY_PAGE_KEYS, revision=revision)
        )
        revision = revision or page.header.revision
        await destination.write(
            [put(destination.destination_key(record.key), record.value) for record in page.kvs]
        )
        if not page.more:
            return revision
        keys["key"] = page.kvs[-1].key + b"\0"


COMMANDS = (
    Command(
        "make-mirror",
        "<destination-endpoint>",
        "Copy keys to another cluster and keep replicating their changes",
        _make_mirror_command,
        (
            Flag(
                "dest-cacert", TEXT_TYPE, "", "PEM file of the CAs trusted for the destination's certificate"
            ),
            Flag(
                "dest-cert", TEXT_TYPE, "", "PEM file of the client certificate presented to the destination"
            ),
            Flag(
                "dest-insecure-transport",
                SWITCH_TYPE,
                "true",
                "Allow plaintext connections to the destination",
            ),
            Flag("dest-key", TEXT_TYPE, "", "PEM file of the private key for --dest-cert"),
            Flag("dest-password", TEXT_TYPE, "", "Password for --dest-user; prompted for if missing"),
            Flag("dest-prefix", TEXT_TYPE, "", "Replace --prefix with this prefix in the copied keys"),
            Flag("dest-user", TEXT_TYPE, "", "Authenticate to the destination as NAME or NAME:PASSWORD"),
            Flag(
                "max-txn-ops", UINT_TYPE, "128", "Write at most this many changes per destination transaction"
            ),
            Flag("no-dest-prefix", SWITCH_TYPE, "false", "Strip --prefix from the copied keys"),
            Flag("prefix", TEXT_TYPE, "", "Copy only the keys that start with this prefix"),
            Flag("rev", INT_TYPE, "0", "Skip the initial copy and replay changes from this revision"),
        ),
        "Runs until interrupted, and prints the total number of changes written every 30 seconds.",
        example="make-mirror 10.1.0.1:2379 --prefix=config/",
    ),
)
