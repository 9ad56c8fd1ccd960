"""
The client API: validates requests, passes them to the member and builds the responses.

``rpc`` has the gRPC services, ``security`` authentication and authorization, and ``http`` and ``metrics`` the
HTTP endpoints. ``methods`` builds the method table and applies the ``interceptors``.

A new RPC needs an entry in its service's ``methods()`` and a row in `twistedetcd.pb.rpcs`. The order of
checks is visible to clients. etcd's error texts belong in ``errors.py`` only.

A fast path, with the test that compares it with the general path:

- Without authentication or interceptors, an in-process ``get`` or ``put`` of a nonempty key skips its
  handler, including ``check_call_metadata`` and ``check_put`` (``tests/client/test_client.py``).

A few requests have limits that no ordinary client meets, and fail with ``request is too large`` beyond them:
a member's peer URLs may total 8,192 characters, a watch may have 10,000 filters, and one ``Inspect.Times``
call may look up 10,000 revisions.  The limit of 50 levels of nested transactions comes from the protobuf
library.  A watch stream fails with ``RESOURCE_EXHAUSTED`` if its client leaves 1 MiB unread of the responses
that confirm new watches.

With a backlog of events, a member sends one watch response per revision only within a budget; see
`twistedetcd.mvcc.watch_merge`.  The budget covers about 5 small simultaneous changes for 1,000 gRPC watches
of one range or for 100 JSON watches, or 250 small changes for a single gRPC watch.  Beyond the budget, on an
in-process stream, or if a client has not kept up with its stream, one response holds several whole revisions,
up to 64 KiB in gRPC.
"""
