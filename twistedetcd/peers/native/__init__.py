"""
twistedetcd's own peer protocol.

- ``frames``: the wire format, without I/O;
- ``connection``, ``dialing``, ``peer``: a single connection, reconnection, and per-peer state;
- ``snapshots``, ``rpc``: database snapshot transfer, and peer RPCs outside Raft;
- ``transport``: the transport that owns all connections.

The wire format must stay compatible, because different releases communicate during a rolling upgrade.
"""
