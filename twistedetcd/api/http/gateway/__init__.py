"""
The JSON gateway: the gRPC methods over HTTP, compatible with etcd's gateway.

``resource`` accepts requests, ``routes`` finds the method, ``incoming`` and ``mapping`` convert messages, and
``call`` sends responses.

A fast path, with the test that compares it with the general path:

- A JSON call whose headers the port has seen before skips the HTTP parser and the routing
  (``tests/api/http/test_gateway_header_cache.py``).
"""
