"""
The client API: validates requests, passes them to the member and builds the responses.

``rpc`` has the gRPC services, ``security`` authentication and authorization, and ``http`` and ``metrics`` the
HTTP endpoints. ``methods`` builds the method table and applies the ``interceptors``.

A new RPC needs an entry in its service's ``methods()`` and a row in `twistedetcd.pb.rpcs`. The order of
checks is visible to clients. etcd's error texts belong in ``errors.py`` only.

A fast path, with the test that compares it with the general path:

- Without authentication or interceptors, an in-process ``get`` or ``put`` of a nonempty key skips its
  handler, including ``check_call_metadata`` and ``check_put`` (``tests/client/test_client.py``).
"""
