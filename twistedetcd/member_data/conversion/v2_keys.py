"""Finds the keys of etcd's v2 API, which live only in its raft snapshot and WAL and cannot be migrated."""

import json
from collections.abc import Iterable, Iterator
from typing import Any

from google.protobuf.message import DecodeError

from twistedetcd.apply.etcd_entries import is_bare_v2_request
from twistedetcd.pb.etcdserver_pb2 import Request
from twistedetcd.raft.types import Entry, Snapshot

_V2_USER_KEY_PREFIX = "/1/"  # The membership is under /0, and v2 users and roles are under /2.


def is_v2_request(entry: Entry) -> bool:
    """Return whether an entry holds a request of the v2 API."""
    return not entry.type and is_bare_v2_request(entry.data) is not None


def v2_keys(snapshot: Snapshot, entries: Iterable[Entry]) -> list[str]:
    """
    Return the v2 keys that may exist after a snapshot and the entries that follow it.

    Conditions and TTLs are not evaluated, so a key that is gone may be included, but none is missed.

    Raises:
        ValueError: The snapshot or a request is malformed.
    """
    try:
        paths = set(_v2_leaf_key_paths(json.loads(snapshot.data)["Root"])) if snapshot.data else set()
        for entry in filter(is_v2_request, entries):
            request = Request.FromString(entry.data)
            path = str(request.Path)
            if request.Method == "POST":
                paths.add(f"{path}/{entry.index:020}")  # etcd names the key after its own v2 index
            elif request.Method == "PUT" and not request.Dir:
                paths.add(path)
            elif request.Method == "DELETE" and not (request.PrevValue or request.PrevIndex):
                paths.discard(path)
                if request.Recursive:
                    paths = {other for other in paths if not other.startswith(f"{path}/")}
    except (DecodeError, KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"malformed v2 data: {error!r}") from error
    return sorted(
        path[len(_V2_USER_KEY_PREFIX) - 1 :] for path in paths if path.startswith(_V2_USER_KEY_PREFIX)
    )


def _v2_leaf_key_paths(node: Any) -> Iterator[str]:
    if node["Children"] is None:
        yield node["Path"]
    else:
        for child in node["Children"].values():
            yield from _v2_leaf_key_paths(child)


def describe_v2_keys(keys: list[str]) -> str:
    """Return the beginning of a message about these keys."""
    return f"keys of the v2 API cannot be migrated, and etcd may hold up to {len(keys)}, such as {keys[0]!r}"
