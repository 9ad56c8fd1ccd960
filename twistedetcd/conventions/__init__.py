"""
Conventions and record formats that the server, the client and the tools share.

The reported version, the syntax of numbers and peer URLs, and the form of requests in logs follow etcd and
Go.  ``history`` and ``membership_notes`` define records that only twistedetcd has.
"""
