"""
The API as JSON over HTTP: protobuf's mapping, with the names that etcd's gateway has.

Each request is a call of the same method that a gRPC client calls: ``routes`` finds it, ``mapping``
translates messages, ``call`` is what the method answers to, and ``resource`` is the page.
"""
