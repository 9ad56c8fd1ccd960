"""
etcd's peer protocol, which runs over HTTP/1.1.

- ``codec``, ``headers``, ``rpc``: the wire formats, without I/O;
- ``connection``, ``client``, ``server``: HTTP connections, built on h11;
- ``snapshots``, ``peer``: the traffic with one peer;
- ``routes``, ``transport``: the handlers of the paths under ``/raft``, and the transport.

The other peer routes need the member's state, and are in `twistedetcd.api.http.peer_routes`.
"""
