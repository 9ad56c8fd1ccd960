"""
The client API: validates requests, passes them to the member and builds the responses.

``rpc`` has the gRPC services, ``security`` authentication and authorization, and ``http`` and ``metrics`` the
HTTP endpoints. ``methods`` builds the method table and applies the ``interceptors``.

A new RPC needs an entry in its service's ``methods()`` and a row in `twistedetcd.pb.rpcs`. The order of
checks is visible to clients. etcd's error texts belong in ``errors.py`` only.
"""
