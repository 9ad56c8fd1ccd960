"""
The JSON gateway: the gRPC methods over HTTP, compatible with etcd's gateway.

``resource`` accepts requests, ``routes`` finds the method, ``incoming`` and ``mapping`` convert messages, and
``call`` sends responses.
"""
