"""
Conventions of etcd and Go that the server, the client and the tools share.

These are the reported version, the syntax of numbers and peer URLs, and the form of requests in logs.
"""
