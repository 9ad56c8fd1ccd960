"""
etcd's peer protocol, which runs over HTTP/1.1.

- ``codec``, ``headers``, ``rpc``: the wire formats, without I/O;
- ``connection``, ``client``, ``server``: HTTP connections, built on h11;
- ``snapshots``, ``peer``: the traffic with one peer;
- ``routes``, ``transport``: the handlers of the paths under ``/raft``, and the transport.

The other peer routes need the member's state, and are in `twistedetcd.api.http.peer_routes`.  These are
the routes of both:

- ``GET /raft/stream/message/ID``, ``GET /raft/stream/msgapp/ID``: the two streams of Raft messages;
- ``POST /raft``: one message, while a stream is missing or the recipient is not a known member yet;
- ``POST /raft/snapshot``: a streamed database snapshot;
- ``GET /raft/probing``: round-trip time and clock drift;
- ``GET /version``, ``/members``, ``/downgrade/enabled``: joining and version negotiation;
- ``POST /leases``, ``/leases/internal``: lease renewals and TTL queries, forwarded to the leader;
- ``POST /members/promote/ID``: learner promotion, forwarded to the leader;
- ``GET /members/hashkv``: corruption checks;
- ``POST /raft/rpc/NAME``: any peer RPC between twistedetcd members, which is not part of etcd.

A request from another cluster, or from a version below 3.5, gets status 412.  A removed member gets 410 or
403, a stream request from an unknown member gets 404, and an invalid or oversized message gets 400.
"""
