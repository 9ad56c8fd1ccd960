"""
The peer transport: connections between the members of a cluster.

- ``frames``: the wire format, without I/O;
- ``outbox``, ``connection``, ``dialing``: the send queue, a single connection, and reconnection;
- ``peer``: per-peer state;
- ``snapshots``, ``rpc``: database snapshot transfer, and peer RPCs outside Raft;
- ``port``, ``transport``: the listener, and the transport that owns all connections;
- ``tcp``, ``choice``: the TCP plugin, and plugin selection by name.

The wire format must stay compatible, because different releases communicate during a rolling upgrade.
This package neither interprets Raft messages nor decides membership.
"""
