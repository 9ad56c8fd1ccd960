"""
HTTP/1.1, HTTP/2, gRPC and TLS for any Twisted application; see ``docs/grpc.md``.

- ``http2``, ``grpc``: protocol state machines without I/O.  Every request passes through their receive loops.
- ``http1``, ``tls``: extensions of `twisted.web` and of Twisted's TLS support.
- ``port``, ``connection``, ``timeouts``: the Twisted factory and protocols that drive them.
- ``input_policy``, ``input_share``: how a port takes in more requests than it can serve.
- ``port_memory``: which responses of a port wait for memory, and which are ended.
- ``open_connections``, ``refusal``: when a port refuses a connection for lack of file descriptors, and how.
- ``rejections``: the clients that a port turns away for other reasons, before they make a call.
- ``turn``, ``writing``, ``yielding``: batching per reactor iteration (a "turn") and latency optimizations.

This package must not import Raft or etcd-specific code.
"""

__all__: list[str] = []
