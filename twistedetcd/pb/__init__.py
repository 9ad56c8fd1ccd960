"""
etcd's protobuf messages as Python classes.

The ``.proto`` files are named like etcd's.  ``make proto`` generates the modules and type stubs::

    from twistedetcd.pb import kv_pb2, rpc_pb2

==================================  ======================  ==========================================
module                              package                 holds
==================================  ======================  ==========================================
``rpc_pb2``                         etcdserverpb            the v3 API
``raft_internal_pb2``               etcdserverpb            what a log entry holds
``etcdserver_pb2``                  etcdserverpb            the log's metadata; requests of the v2 API
``kv_pb2``, ``auth_pb2``            mvccpb, authpb          keys, events; users, roles
``lease_pb2``, ``membership_pb2``   leasepb, membershippb   leases; members
``raft_pb2``                        raftpb                  raft's messages and entries
``record_pb2``, ``snap_pb2``        walpb, snappb           records of the log, snapshot files
``v3lock_pb2``, ``v3election_pb2``  v3lockpb, v3electionpb  the two services on top of keys
``health_pb2``                      grpc.health.v1          the health service
``inspect_pb2``, ``backup_pb2``     twistedetcdpb           the services that etcd does not have
==================================  ======================  ==========================================

The classes use a private descriptor pool (see ``pool.py``).  Names and field numbers must match etcd's. To
add a field, edit the ``.proto`` file, never a generated one.  ``pool.py`` and the generated modules must
support protobuf 5, 6 and 7.
"""

__all__: list[str] = []
