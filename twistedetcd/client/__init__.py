"""
An etcd client for Twisted applications, and its gRPC transport.

- ``client``: the high-level API over any `IChannel`: transactions (``txn``, ``stm``), mirrors, locks
  (``ownership``, ``lock_callbacks``), elections (``queue``) and key namespaces (``prefixed``).
- ``core``: the client's methods for keys, watches and leases.  Those features and the recipes build on them.
- ``recipes``: work queues, semaphores and registrations.  They share ``timed_wait`` with locks.
- ``admin``: the client's methods for members, maintenance, users and roles.
- ``inspection``: the client's methods for key history, reverting, space usage and client load.
- ``channel``: the network channel, with load balancing (``balancer``, ``pool``), ``write_order``, ``retry``
  and ``login``.
- ``connection``, ``health``, ``headers``, ``dialing``, ``tls``, ``addresses``: a single gRPC connection.

A write is retried only if it was certainly not applied; a wrong rule in ``retry`` could apply it twice.
This package reaches members only through etcd's API and never imports ``api`` or ``server``.
"""
