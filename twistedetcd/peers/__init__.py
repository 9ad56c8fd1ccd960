"""
The peer transports: connections between the members of a cluster.

- ``native``, ``rafthttp``: twistedetcd's own protocol, and etcd's;
- ``auto``: the default transport, which chooses between them for each peer;
- ``port``, ``outbox``, ``traffic``, ``limits``: the listener, send queue, statistics and limits of both;
- ``messages``: the public encoding of Raft messages, for plugins;
- ``outages``: how both log an unreachable peer;
- ``tcp``, ``choice``: the built-in plugins, and plugin selection by name.

This package neither interprets Raft messages nor decides membership.
"""
