"""
JSON API calls that stream or whose responses vary between runs, and a recorder for Go etcd's responses.

    python -m tests.interop.jsonstreams 127.0.0.1:2379 > tests/interop/jsonstreams.jsonl

The member must be new and named m1.  `tests.interop.comparisons.test_jsonstreams` replays the calls
against twistedetcd.
"""

import json
import sys
from base64 import b64encode
from http.client import HTTPConnection
from typing import Any, NamedTuple

RESPONSE_SECONDS = 20.0
RUN_SPECIFIC_FIELDS = {
    "cluster_id",
    "member_id",
    "raft_term",
    "memberID",
    "leader",
    "ID",
    "raftIndex",
    "raftTerm",
    "hash",
}
RUN_SPECIFIC_FIELDS |= {
    "raftAppliedIndex",
    "dbSize",
    "dbSizeInUse",
    "blob",
    "remaining_bytes",
    "version",
    "storageVersion",
}
RUN_SPECIFIC_FIELDS |= {"downgradeInfo", "clientURLs", "peerURLs"}
"""Fields whose values depend on the run or the backend; only their presence is compared."""


class Call(NamedTuple):
    """
    One request.

    Attributes:
        path: Below ``/v3/``.
        body: The request, or several.
        lines: How many lines to read of a streaming response.
    """

    path: str
    body: Any
    lines: int = 1


def _text(text: str) -> str:
    return b64encode(text.encode()).decode()


def _watch(lines: int, **create: Any) -> Call:
    return Call("watch", {"create_request": create}, lines)


A, B, Z, NAME = map(_text, ("a", "b", "z", "e"))
LEADER = {"name": NAME, "key": _text("e/7"), "rev": "9", "lease": "7"}
CALLS = (
    *(Call("kv/put", {"key": key, "value": value}) for key, value in ((A, "MQ=="), (A, "Mg=="), (B, "Mw=="))),
    Call("kv/deleterange", {"key": B}),
    _watch(2, key=A, range_end=Z, start_revision=1),
    _watch(2, key=A, range_end=Z, start_revision="2", prev_kv=True, filters=["NODELETE"], watch_id=5),
    _watch(2, key=A, start_revision=2, progress_notify=True, fragment=True, nonsense=1),
    _watch(1, key=A, start_revision=-1),
    _watch(1, key=A, range_end="AA==", start_revision=100),
    Call("watch", '{"create_request": {"key": "YQ=="}} {"cancel_request": {"watch_id": 0}}', 2),
    Call("kv/compaction", {"revision": 3, "physical": True}),
    _watch(2, key=A, start_revision=1),
    Call("lease/grant", {"ID": 7, "TTL": 5000}),
    Call("lease/keepalive", {"ID": 7}),
    Call("lease/keepalive", '{"ID": "7"} {"ID": 8}', 2),
    Call("lease/keepalive", {}),
    Call("lock/lock", {"name": _text("l"), "lease": 7}),
    Call("lock/unlock", {"key": _text("l/7")}),
    Call("lock/lock", {"name": _text("l"), "lease": 9}),
    Call("election/leader", {"name": NAME}),
    Call("election/campaign", {"name": NAME, "value": "MQ==", "lease": 7}),
    Call("election/leader", {"name": NAME}),
    Call("election/observe", {"name": NAME}),
    Call("election/proclaim", {"leader": LEADER, "value": "Mg=="}),
    Call("election/proclaim", {"leader": {**LEADER, "rev": "1"}, "value": "Mg=="}),
    Call("election/proclaim", {}),
    Call("election/observe", {"name": NAME}),
    Call("election/resign", {"leader": LEADER}),
    Call("election/leader", {"name": NAME}),
    Call("maintenance/status", {}),
    Call("maintenance/snapshot", {}),
    Call("maintenance/hash", {}),
    Call("maintenance/hashkv", {}),
    Call("maintenance/hashkv", {"revision": 1}),
    Call("maintenance/transfer-leadership", {"targetID": 5}),
    Call("maintenance/downgrade", {"action": "VALIDATE", "version": "3.1"}),
    Call("cluster/member/list", {}),
)


def masked(value: Any) -> Any:
    """Mask the run-specific values of a response."""
    if isinstance(value, dict):
        return {
            key: "..." if key in RUN_SPECIFIC_FIELDS else masked(one) for key, one in sorted(value.items())
        }
    return [masked(one) for one in value] if isinstance(value, list) else value


def send(host: str, port: int, call: Call) -> list[Any]:
    """Make a call; return its status and responses."""
    connection = HTTPConnection(host, port, timeout=RESPONSE_SECONDS)
    try:
        body = call.body if isinstance(call.body, str) else json.dumps(call.body)
        connection.request("POST", f"/v3/{call.path}", body)
        response = connection.getresponse()
        found = [masked(json.loads(line)) for _, line in zip(range(call.lines), response, strict=False)]
        return [response.status, *found]
    finally:
        connection.close()


def main(endpoint: str) -> None:
    """Print the responses of a Go etcd."""
    host, _, port = endpoint.partition(":")
    for call in CALLS:
        result = send(host, int(port), call)
        print(json.dumps({"asks": call.path, "gives": result}))


if __name__ == "__main__":
    main(*sys.argv[1:])
